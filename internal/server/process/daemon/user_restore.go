package daemon

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/disk/mounts"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/server/config"
)

// serviceConfigDir holds the configuration of the Debian package's service.
const serviceConfigDir = "/etc/zeoraid"

// accountTimeout bounds the search for the server's user, which looks at the disks of the backends.
const accountTimeout = 5 * time.Second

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

// ReadAsServer gives a process of root the rights of the server's user, until it calls end. An NFS server may deny
// root what it allows that user. The process stays root if it needs files that have yet to be handed over.
func ReadAsServer(ctx context.Context, cfg *config.Config) (end func() error, _ error) {
	stay := func() error { return nil }
	if os.Geteuid() != 0 {
		return stay, nil
	}
	a, err := deadline.Call(ctx, deadline.Abandoning(accountTimeout), func(context.Context) (account, error) {
		a, err := serverAccount(cfg)
		if slices.ContainsFunc(previewedFiles(cfg), a.isKeptOutByRoot) {
			return account{}, nil
		}
		return a, err
	})
	if err != nil || a.uid == 0 { // BecomeServer reports an unknown user, and the preview a disk that hangs
		return stay, nil
	}
	groups, err := syscall.Getgroups()
	if err != nil {
		return nil, err
	}
	gid := os.Getegid()
	end = func() error { return errors.Join(syscall.Seteuid(0), syscall.Setegid(gid), syscall.Setgroups(groups)) }
	if err := errors.Join(syscall.Setgroups(a.groups), syscall.Setegid(a.gid), syscall.Seteuid(a.uid)); err != nil {
		_ = end() // a container may allow no change of user
		return stay, nil
	}
	return end, nil
}

// previewedFiles returns the local files that the preview of a restore reads, except those of the archives.
func previewedFiles(cfg *config.Config) []string {
	all := sharedFiles(cfg)
	for _, kind := range localStorages(cfg) {
		var named []string
		switch k := kind.(type) {
		case *config.Mirror:
			named, _ = filepath.Glob(filepath.Join(k.StateDir, "*")) // an invalid pattern matches nothing
			named = append(named, k.StateDir)
		case *config.FileStorage:
			named, _ = filepath.Glob(k.Path + "*")
			named = append(named, filepath.Dir(k.Path), k.BlobDir)
		}
		all = append(all, named...)
	}
	return all
}

// isKeptOutByRoot reports whether path belongs to root, and its mode does not let the account read it.
func (a account) isKeptOutByRoot(path string) bool {
	var stat syscall.Stat_t
	if syscall.Stat(path, &stat) != nil || stat.Uid != 0 {
		return false
	}
	if group := int(stat.Gid); group == a.gid || slices.Contains(a.groups, group) {
		return stat.Mode&syscall.S_IRGRP == 0
	}
	return stat.Mode&syscall.S_IROTH == 0
}

// BecomeServer creates dirs, and makes this process the server's user, so that the server can use the files that
// it writes. Like a server that root starts, it first hands over root's files.
func BecomeServer(cfg *config.Config, dirs []string) error {
	mode := fs.FileMode(0o750)
	if mask := cfg.Runner.Umask; mask != nil {
		syscall.Umask(int(*mask))
		mode = 0o770 // a lost directory may have been all that kept other users out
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
			if err = os.Mkdir(dir, mode); err == nil && euid != a.uid {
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
	if err := h.chownAll(withoutHungFiles(cfg)); err != nil {
		return fmt.Errorf("change the owner of the database to %s: %w", a.name, err)
	}
	return a.dropPrivileges()
}

// awayDuringRestore is like [running.AwayFiles], but also works while the server runs. If no backend has its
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

// serverAccount returns the user of <runner>, or else the one that has run the server, or is set up to. Failing
// that, it returns the user of this process, without a name.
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

// StaysRoot reports whether [BecomeServer] would remain root only because the machine is new: it has no data file, and
// nothing names the server's user.
func StaysRoot(ctx context.Context, cfg *config.Config) bool {
	if os.Geteuid() != 0 {
		return false
	}
	hasFile := func(kind config.Kind) bool {
		f, ok := kind.(*config.FileStorage)
		return ok && !isMissing(f.Path)
	}
	isNew, err := deadline.Call(ctx, deadline.Abandoning(accountTimeout), func(context.Context) (bool, error) {
		a, err := serverAccount(cfg)
		return a.name == "" && !slices.ContainsFunc(localStorages(cfg), hasFile), err
	})
	return err == nil && isNew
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
