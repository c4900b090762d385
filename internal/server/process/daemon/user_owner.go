package daemon

import (
	"fmt"
	"os"
	"strconv"
	"syscall"

	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
)

// Owner is the user and the group of a server's files.
type Owner struct{ UID, GID int }

// OwnerOf returns the owner for the new files of a server: that of its state directory, or, before the
// first start, the user that is set up to run it.
func OwnerOf(cfg *config.Config) (Owner, error) {
	var stat syscall.Stat_t
	if syscall.Stat(cfg.HostStateDir(), &stat) == nil && stat.Uid != 0 {
		return Owner{int(stat.Uid), int(stat.Gid)}, nil
	}
	a, err := serverAccount(cfg)
	if a.uid == os.Geteuid() {
		a.gid = os.Getegid()
	}
	return Owner{a.uid, a.gid}, err
}

// DirDenial describes why o cannot create files in dir, and the remedy. It returns "" if o can, if dir is "", or if
// that is unknown, because this process cannot change its user.
func (o Owner) DirDenial(dir string) string {
	return o.denial(dir, accessRead|accessWrite|accessSearch)
}

// FileDenial is like [Owner.DirDenial], for reading a file.
func (o Owner) FileDenial(path string) string { return o.denial(path, accessRead) }

func (o Owner) denial(path string, mode uint32) (denial string) {
	if os.Geteuid() != 0 || o.UID == 0 || path == "" {
		return ""
	}
	examine := func() {
		if !accessDenied(path, mode) {
			return
		}
		remedy := fmt.Sprintf("chown %d %s", o.UID, plaintext.Typed(path))
		if dir := closedAncestor(path); dir != "" {
			remedy = "chmod o+x " + plaintext.Typed(dir)
		}
		denial = fmt.Sprintf("the server's user %d cannot use %s; unless its service grants that, run as root: %s", o.UID, path, remedy)
	}
	known, _ := lookupAccount(strconv.Itoa(o.UID)) // a user without an entry has no further groups
	a := account{uid: o.UID, gid: o.GID, groups: known.groups}
	_ = a.asRealUser(examine) // a container may allow no change of user
	return denial
}
