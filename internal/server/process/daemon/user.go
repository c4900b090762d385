package daemon

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/disk/mounts"
	"github.com/zeoraid/raidstorage/internal/server/config"
)

// UserError reports that the server cannot run as the user that <runner> names.
type UserError struct {
	Reason string
	Hint   string // advice for the operator; may be empty
}

func (e *UserError) Error() string { return "<runner> user: " + e.Reason }

// applyRunner sets the umask and the user of <runner>, as zdaemon does before it starts runzeo. It
// returns the number of root's files whose owner it has changed.
//
// It must run before anything is opened or created: runzeo, running as that user, could not go back
// to files that root has created. A port below 1024 must therefore be available to the user too.
// It cannot change the user while a backend's disk hangs. A service manager that sets the user avoids that.
func applyRunner(cfg *config.Config) (chowned int, err error) {
	if mask := cfg.Runner.Umask; mask != nil {
		syscall.Umask(int(*mask))
	}
	a, err := targetAccount(cfg)
	if a == nil {
		return 0, err
	}
	name := a.name
	cfg = withoutHungFiles(cfg)
	h := &handover{uid: a.uid, gid: a.gid}
	if err := h.chownAll(cfg); err != nil {
		return 0, &UserError{Reason: fmt.Sprintf("cannot change the owner of the database to %s: %v", name, err)}
	}
	if err := a.dropPrivileges(); err != nil {
		return 0, &UserError{Reason: fmt.Sprintf("cannot change to %s: %v", name, err)}
	}
	if denied := append(unwritableFiles(cfg, h.unmounted), h.skipped...); len(denied) > 0 {
		return 0, &UserError{name + " cannot write to all database files", "run: chown -R " + name + ": " + strings.Join(denied, " ")}
	}
	return h.chowned, nil
}

// CheckUser returns a [*UserError] if a server that this process starts could not change to the user that
// <runner> names. It changes nothing.
func CheckUser(cfg *config.Config) error {
	_, err := targetAccount(cfg)
	return err
}

// targetAccount returns the user to change to. It returns nil if no change is needed or possible.
func targetAccount(cfg *config.Config) (*account, error) {
	name := cfg.Runner.User
	if name == "" {
		return nil, nil
	}
	a, err := lookupAccount(name)
	if err != nil {
		return nil, &UserError{err.Error(), "create that user, specify the owner of the database, or remove the key"}
	}
	if euid := os.Geteuid(); euid != 0 || a.uid == 0 {
		if euid != a.uid {
			return nil, &UserError{fmt.Sprintf("only root can change to %s, but the server runs as user %d", name, euid),
				"start the server as root or as " + name + ", or remove the key"}
		}
		return nil, nil
	}
	commands, err := a.grantCommands(sharedFiles(cfg))
	if err != nil {
		return nil, &UserError{Reason: fmt.Sprintf("cannot change to %s: %v", name, err)}
	}
	if len(commands) > 0 {
		return nil, &UserError{name + " cannot read all files that the server needs; nothing was changed",
			"run: " + strings.Join(commands, " && ")}
	}
	return &a, nil
}

// account is a system user.
type account struct {
	name     string
	uid, gid int
	groups   []int // all groups of the user; looked up only by root, which alone can set them
}

// lookupAccount finds a user by name or number.
func lookupAccount(name string) (account, error) {
	u, err := user.Lookup(name)
	if _, notNumber := strconv.Atoi(name); notNumber == nil {
		u, err = user.LookupId(name)
	}
	if err != nil {
		return account{}, err
	}
	a := account{name: name}
	if a.uid, err = strconv.Atoi(u.Uid); err != nil {
		return account{}, err
	}
	if a.gid, err = strconv.Atoi(u.Gid); err != nil || os.Geteuid() != 0 {
		return a, err
	}
	ids, err := u.GroupIds()
	for _, id := range ids {
		group, invalid := strconv.Atoi(id)
		a.groups, err = append(a.groups, group), errors.Join(err, invalid)
	}
	return a, err
}

// dropPrivileges permanently changes to the account. It sets the groups first, which needs root.
func (a account) dropPrivileges() error {
	if err := syscall.Setgroups(a.groups); err != nil {
		return err
	}
	if err := syscall.Setgid(a.gid); err != nil {
		return err
	}
	return syscall.Setuid(a.uid)
}

// grantCommands returns the shell commands that would let the account read all paths. The process
// must be running as root.
func (a account) grantCommands(paths []string) (commands []string, err error) {
	err = a.asRealUser(func() {
		for _, path := range paths {
			if command := a.grantCommand(absolute(path)); command != "" && !slices.Contains(commands, command) {
				commands = append(commands, command)
			}
		}
	})
	return commands, err
}

// asRealUser calls check, during which accessDenied answers for the account. The process must be running as root.
func (a account) asRealUser(check func()) error {
	groups, err := syscall.Getgroups()
	if err != nil {
		return err
	}
	gid := syscall.Getgid()
	// access(2) checks the real ids. The effective ids remain root's, so the change can be undone.
	err = errors.Join(syscall.Setgroups(a.groups), syscall.Setregid(a.gid, -1), syscall.Setreuid(a.uid, -1))
	if err == nil {
		check()
	}
	return errors.Join(err, syscall.Setreuid(0, -1), syscall.Setregid(gid, -1), syscall.Setgroups(groups))
}

// grantCommand returns a command that lets the account read path without locking out its current
// users, or "" if the account can read it already.
func (a account) grantCommand(path string) string {
	if !accessDenied(path, accessRead) {
		return ""
	}
	if dir := closedAncestor(path); dir != "" {
		return "chmod o+x " + dir
	}
	real := mounts.Resolve(path)
	if ownedByRoot(real) {
		return fmt.Sprintf("chown -R %s %s", a.name, real)
	}
	return fmt.Sprintf("chgrp -R %d %s && chmod -R g+rX %[2]s", a.gid, real)
}

// closedAncestor returns the first directory on the way to path that the real user cannot search, or "".
func closedAncestor(path string) string {
	for _, dir := range append(ancestors(path), ancestors(mounts.Resolve(path))...) {
		if accessDenied(dir, accessSearch) {
			return dir
		}
	}
	return ""
}

// ancestors returns the directories above path, starting at the top.
func ancestors(path string) []string {
	dir := filepath.Dir(path)
	if dir == path {
		return nil
	}
	return append(ancestors(dir), dir)
}

// Modes of access(2).
const (
	accessSearch = 1
	accessWrite  = 2
	accessRead   = 4
)

func accessDenied(path string, mode uint32) bool {
	return errors.Is(syscall.Access(path, mode), fs.ErrPermission)
}

func unwritable(path string) bool { return path != "" && accessDenied(path, accessWrite) }

// localStorages returns the storages on this machine, each mirror followed by its backends.
func localStorages(cfg *config.Config) []config.Kind {
	var all []config.Kind
	var add func([]config.Storage)
	add = func(storages []config.Storage) {
		for _, s := range storages {
			all = append(all, s.Kind)
			if m, ok := s.Kind.(*config.Mirror); ok {
				add(m.Members)
			}
		}
	}
	add(cfg.Here())
	return all
}

// writtenFiles returns the paths that every server writes when it uses f.
func writtenFiles(f *config.FileStorage) []string {
	return []string{f.Path, f.Path + ".index", f.Path + ".sums", f.Path + blobdir.SumsSuffix, f.Path + ".lock", f.BlobDir}
}

// sharedFiles returns the files that the server must read but whose owner it never changes: other
// programs may use the same keys and tokens, and a read-only storage belongs to another server.
func sharedFiles(cfg *config.Config) []string {
	var all []string
	addTLS := func(t *config.TLS) {
		if t != nil {
			all = append(all, t.Files()...)
		}
	}
	addTLS(cfg.Server.TLS)
	addTLS(cfg.Admin.TLS)
	all = append(all, cfg.Admin.TokenFile)
	if c := cfg.Cluster; c != nil {
		addTLS(c.TLS)
		all = append(all, c.SecretFile, c.Etcd.PasswordFile, c.Etcd.CA, c.Etcd.Certificate, c.Etcd.Key)
	}
	for _, kind := range localStorages(cfg) {
		switch k := kind.(type) {
		case *config.FileStorage:
			if k.ReadOnly {
				all = append(all, k.Path, k.BlobDir)
			}
		case *config.ZEOClient:
			addTLS(k.TLS)
		}
	}
	return slices.DeleteFunc(all, func(path string) bool { return path == "" })
}

// unwritableFiles returns the database and log files that this process cannot write, as arguments
// for chown. It skips missing and unmounted files, whose disk may come later. It checks only the top
// of each directory tree.
func unwritableFiles(cfg *config.Config, unmounted []string) []string {
	var all []string
	for _, f := range cfg.Log.Files {
		if !f.Standard() && unwritable(f.Path) {
			all = append(all, f.Path+"*")
		}
	}
	for _, kind := range localStorages(cfg) {
		switch k := kind.(type) {
		case *config.FileStorage:
			if k.ReadOnly || slices.Contains(unmounted, k.Path) {
				continue
			}
			if dir := filepath.Dir(k.Path); unwritable(dir) {
				all = append(all, dir)
			}
			if slices.ContainsFunc(writtenFiles(k), unwritable) {
				all = append(all, k.Path+"*")
				if k.BlobDir != "" {
					all = append(all, k.BlobDir)
				}
			}
		case *config.Mirror:
			if unwritable(k.StateDir) || unwritable(filepath.Join(k.StateDir, "membership.json")) {
				all = append(all, k.StateDir)
			}
		}
	}
	return all
}

// foreignOwner returns the first data file that does not belong to the user of this process, and
// its owner. path is empty if there is none.
func foreignOwner(cfg *config.Config) (path, owner string) {
	for _, kind := range localStorages(cfg) {
		f, ok := kind.(*config.FileStorage)
		if !ok {
			continue
		}
		// The server must start although a backend's disk hangs.
		info, err := diskguard.Call(context.Background(), diskguard.New(f.Path), time.Second, func() (fs.FileInfo, error) { return os.Stat(f.Path) }, nil)
		if err != nil {
			continue
		}
		if stat, ok := info.Sys().(*syscall.Stat_t); ok && int(stat.Uid) != os.Geteuid() {
			owner = strconv.Itoa(int(stat.Uid))
			if u, err := user.LookupId(owner); err == nil {
				owner = u.Username
			}
			return f.Path, owner
		}
	}
	return "", ""
}
