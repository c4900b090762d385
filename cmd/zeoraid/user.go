package main

import (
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

	"github.com/zeoraid/raidstorage/config"
)

// become makes the process what <runner> says, as zdaemon does before it starts runzeo.
// It comes after reading the configuration and before anything is opened or made: what root
// made, runzeo could not open as that user, when it is to serve the same files again. A port
// below 1024 must be the user's to have, too. It returns how many files of root it has handed
// over.
func become(cfg *config.Config) (given int, err error) {
	if mask := cfg.Runner.Umask; mask != nil {
		syscall.Umask(int(*mask))
	}
	name := cfg.Runner.User
	if name == "" {
		return 0, nil
	}
	a, err := accountOf(name)
	if err != nil {
		return 0, &hintedError{"<runner> user: " + err.Error(), "create that user, specify the owner of the database, or remove the key"}
	}
	if now := os.Geteuid(); now != 0 || a.uid == 0 {
		if now != a.uid {
			return 0, &hintedError{fmt.Sprintf("<runner> user: only root can change to %s, but the server runs as user %d", name, now),
				"start the server as root or as " + name + ", or remove the key"}
		}
		return 0, nil
	}
	commands, err := a.toRead(keeps(cfg))
	if err != nil {
		return 0, fmt.Errorf("<runner> user: cannot change to %s: %w", name, err)
	}
	if len(commands) > 0 {
		return 0, &hintedError{"<runner> user: " + name + " cannot read all files that the server needs; nothing was changed",
			"run: " + strings.Join(commands, " && ")}
	}
	h := &handover{uid: a.uid, gid: a.gid}
	if err := h.all(cfg); err != nil {
		return 0, fmt.Errorf("<runner> user: cannot change the owner of the database to %s: %w", name, err)
	}
	if err := a.become(); err != nil {
		return 0, fmt.Errorf("<runner> user: cannot change to %s: %w", name, err)
	}
	if denied := append(inaccessible(cfg, h.away), h.kept...); len(denied) > 0 {
		return 0, &hintedError{"<runner> user: " + name + " cannot write to all database files",
			"run: chown -R " + name + ": " + strings.Join(denied, " ")}
	}
	return h.given, nil
}

// account is a user of the system.
type account struct {
	name     string
	uid, gid int
	groups   []int // all that the user is in
}

// accountOf finds a user by name or number.
func accountOf(name string) (account, error) {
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
	if a.gid, err = strconv.Atoi(u.Gid); err != nil || os.Geteuid() != 0 { // who else cannot use the groups
		return a, err
	}
	ids, err := u.GroupIds()
	for _, id := range ids {
		group, invalid := strconv.Atoi(id)
		a.groups, err = append(a.groups, group), errors.Join(err, invalid)
	}
	return a, err
}

// become makes the process the account's for good: the groups first, while it still may.
func (a account) become() error {
	if err := syscall.Setgroups(a.groups); err != nil {
		return err
	}
	if err := syscall.Setgid(a.gid); err != nil {
		return err
	}
	return syscall.Setuid(a.uid)
}

// inaccessible names what this process may not write of the database and the log, as the
// arguments of chown. What is not there, or away, is no reason: its disk may come later. Where the
// top of a directory was root's, what is below it is taken to be.
func inaccessible(cfg *config.Config, away []string) []string {
	var all []string
	for _, f := range cfg.Log.Files {
		if !f.Standard() && denied(f.Path) {
			all = append(all, f.Path+"*")
		}
	}
	var storages func([]config.Storage)
	storages = func(some []config.Storage) {
		for _, v := range some {
			switch k := v.Kind.(type) {
			case *config.FileStorage:
				if k.ReadOnly || slices.Contains(away, k.Path) {
					continue
				}
				if dir := filepath.Dir(k.Path); denied(dir) {
					all = append(all, dir)
				}
				if slices.ContainsFunc([]string{k.Path, k.Path + ".index", k.Path + ".lock", k.BlobDir}, denied) {
					all = append(all, k.Path+"*")
					if k.BlobDir != "" {
						all = append(all, k.BlobDir)
					}
				}
			case *config.Mirror:
				if denied(k.StateDir) || denied(filepath.Join(k.StateDir, "membership.json")) {
					all = append(all, k.StateDir)
				}
				storages(k.Members)
			}
		}
	}
	storages(cfg.Here())
	return all
}

// denied tells whether this process may not write to what is at path.
func denied(path string) bool {
	const write = 2
	return path != "" && errors.Is(syscall.Access(path, write), fs.ErrPermission)
}

// foreignOwner finds a database that another user than this process's owns, for a server
// that root started without saying as whom it is to run.
func foreignOwner(storages []config.Storage) (path, owner string) {
	for _, v := range storages {
		switch k := v.Kind.(type) {
		case *config.FileStorage:
			info, err := os.Stat(k.Path)
			if err != nil {
				continue
			}
			if stat, ok := info.Sys().(*syscall.Stat_t); ok && int(stat.Uid) != os.Geteuid() {
				owner = strconv.Itoa(int(stat.Uid))
				if u, err := user.LookupId(owner); err == nil {
					owner = u.Username
				}
				return k.Path, owner
			}
		case *config.Mirror:
			if path, owner := foreignOwner(k.Members); path != "" {
				return path, owner
			}
		}
	}
	return "", ""
}
