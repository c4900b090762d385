package daemon

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"github.com/zeoraid/raidstorage/config"
	"github.com/zeoraid/raidstorage/internal/disk/mounts"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
)

// serviceConfigDir holds the configuration of the Debian package's service.
const serviceConfigDir = "/etc/zeoraid"

// serviceUser returns the user of that service, which only its unit names. "systemctl edit" may have changed it.
func serviceUser() string {
	const unit = "/etc/systemd/system/zeoraid.service"
	name := "zeoraid"
	overrides, _ := filepath.Glob(unit + ".d/*.conf") // the pattern is valid
	for _, path := range append([]string{unit}, overrides...) {
		text, _ := os.ReadFile(path) // usually there is none
		for line := range strings.Lines(string(text)) {
			if key, value, _ := strings.Cut(line, "="); strings.TrimSpace(key) == "User" {
				name = cmp.Or(strings.TrimSpace(value), "root")
			}
		}
	}
	return name
}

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
	h := &handover{uid: a.uid, gid: a.gid, restoring: true}
	for _, dir := range dirs {
		for _, dir := range append(ancestors(absolute(dir)), dir) {
			if _, err := os.Stat(dir); err == nil {
				continue
			}
			if err = os.Mkdir(dir, 0o750|dirMode(cfg.Runner.Umask != nil)); err == nil && euid != a.uid {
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

// awayDuringRestore is like [config.Mirror.Away], but also works while the server runs. If no backend has its
// file, the directories are new, unless /etc/fstab lists a disk for them that is not mounted.
func awayDuringRestore(m *config.Mirror) (paths []string) {
	var empty []*config.FileStorage
	survivor := false
	for _, v := range m.Members {
		if f, ok := v.Kind.(*config.FileStorage); ok && isMissing(f.Path) {
			empty = append(empty, f)
		} else if ok {
			survivor = !isMissing(filepath.Join(m.StateDir, "membership.json"))
		}
	}
	for _, f := range empty {
		dir := filepath.Dir(f.Path)
		if survivor && !mounts.IsPoint(dir) || mounts.Missing(mounts.Configured(), []string{dir, cmp.Or(f.BlobDir, dir)}) != "" {
			paths = append(paths, f.Path)
		}
	}
	return paths
}

func isMissing(path string) bool {
	_, err := os.Stat(path)
	return errors.Is(err, fs.ErrNotExist)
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
		if a, err := lookupAccount(serviceUser()); err == nil && filepath.Dir(absolute(cfg.Path)) == serviceConfigDir {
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
