package daemon

import (
	"os"
	"syscall"

	"github.com/zeoraid/raidstorage/internal/server/process/config"
)

// Owner returns the user and group for the new files of a server: those of its state directory, or, before the
// first start, of the user that is set up to run it.
func Owner(cfg *config.Config) (uid, gid int, _ error) {
	var stat syscall.Stat_t
	if syscall.Stat(cfg.HostStateDir(), &stat) == nil && stat.Uid != 0 {
		return int(stat.Uid), int(stat.Gid), nil
	}
	a, err := serverAccount(cfg)
	if a.uid == os.Geteuid() {
		a.gid = os.Getegid()
	}
	return a.uid, a.gid, err
}
