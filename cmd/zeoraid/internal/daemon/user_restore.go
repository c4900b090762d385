package daemon

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"syscall"

	"github.com/zeoraid/raidstorage/config"
	"github.com/zeoraid/raidstorage/internal/osfile"
)

// The Debian package's service names its user only in its unit.
const serviceConfigDir, serviceUser = "/etc/zeoraid", "zeoraid"

// BecomeServer creates dirs, and makes this process the server's user, so that the server can use the files that
// it writes. Like a server that root starts, it first hands over root's files.
func BecomeServer(cfg *config.Config, dirs []string) error {
	if mask := cfg.Runner.Umask; mask != nil {
		syscall.Umask(int(*mask))
	}
	a, err := serverAccount(cfg)
	if err != nil {
		return err
	}
	euid := os.Geteuid()
	if euid != 0 && euid != a.uid {
		return fmt.Errorf("the server runs as user %s: %w", a.name, fs.ErrPermission)
	}
	h := &handover{uid: a.uid, gid: a.gid}
	for _, dir := range dirs {
		for _, dir := range append(ancestors(absolute(dir)), dir) {
			if _, err := os.Stat(dir); err == nil {
				continue
			}
			if err = os.Mkdir(dir, 0o755); err == nil && euid != a.uid {
				err = h.chownDir(dir)
			}
			if err = errors.Join(err, osfile.SyncParent(dir)); err != nil {
				return err
			}
		}
	}
	if euid == a.uid {
		return nil
	}
	if err := h.chownAll(cfg); err != nil {
		return fmt.Errorf("change the owner of the database to %s: %w", a.name, err)
	}
	return a.dropPrivileges()
}

// serverAccount returns the user of <runner>, or else the one that has run the server, or is set up to.
func serverAccount(cfg *config.Config) (account, error) {
	if cfg.Runner.User != "" {
		return lookupAccount(cfg.Runner.User)
	}
	if a, ok := ownerOf(filepath.Join(cfg.HostStateDir(), "lock")); ok {
		return a, nil
	}
	if os.Geteuid() == 0 {
		if a, err := lookupAccount(serviceUser); err == nil && filepath.Dir(absolute(cfg.Path)) == serviceConfigDir {
			return a, nil
		}
		for _, kind := range localStorages(cfg) {
			if m, ok := kind.(*config.Mirror); ok {
				for _, path := range append(m.Dirs(), filepath.Dir(m.StateDir), cfg.Path) {
					if a, ok := ownerOf(path); ok && a.uid != 0 {
						return a, nil
					}
				}
			}
		}
	}
	return account{uid: os.Geteuid()}, nil
}

// ownerOf returns the owner of a file, who in a container may have no entry in the user database.
func ownerOf(path string) (account, bool) {
	var stat syscall.Stat_t
	if syscall.Stat(path, &stat) != nil {
		return account{}, false
	}
	name := strconv.Itoa(int(stat.Uid))
	if a, err := lookupAccount(name); err == nil {
		return a, true
	}
	return account{name: name, uid: int(stat.Uid), gid: int(stat.Gid)}, true
}
