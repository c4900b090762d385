// Package serverid decides whether a server is the one that a configuration file describes. It compares where
// the data is, because a copy of a site has the same ids, names and transactions as the original.
package serverid

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
)

// diskTimeout bounds a comparison. That of a server with its own file normally needs no disk.
const diskTimeout = 10 * time.Second

// Identity describes a server or a configuration file. An empty field is unknown, and contradicts nothing.
// Different versions exchange it, so it may only gain fields.
type Identity struct {
	File     string    `json:"file,omitempty"` // the absolute path of the configuration
	Machine  Machine   `json:"machine,omitzero"`
	Hosts    []string  `json:"hosts,omitempty"` // the addresses of a cluster's hosts
	Storages []Storage `json:"storages,omitempty"`
	// Variable means that the file takes paths from the environment, so that several sites may use it.
	Variable bool `json:"-"`
	// Incomplete means that the file may have backends that could not be determined.
	Incomplete bool `json:"-"`
	// Stamps identifies the directories of a server, by path.
	Stamps map[string]Stamp `json:"stamps,omitempty"`
}

// Storage locates a database. The paths of a server are absolute, and those of a file may be relative.
type Storage struct {
	StateDir string   `json:"state_dir,omitempty"`
	Files    []string `json:"files,omitempty"`
	Servers  []string `json:"servers,omitempty"` // of ZEO backends
}

// Machine distinguishes machines, their clones and containers.
type Machine struct {
	Name string `json:"name"`
	Boot string `json:"boot,omitempty"`
}

// ThisMachine returns as much as the system reveals.
func ThisMachine() Machine {
	name, _ := os.Hostname()
	boot, _ := os.ReadFile("/proc/sys/kernel/random/boot_id")
	return Machine{name, strings.TrimSpace(string(boot))}
}

// MismatchError reports that a server has other data than a file describes.
type MismatchError struct {
	File, Server Identity
	clone        bool
}

func (e *MismatchError) Error() string {
	server := "the server"
	if e.Server.File != "" {
		server += " of " + e.Server.File
	}
	if e.File.isRemote(e.Server) {
		server += " on another machine, " + e.Server.Machine.Name + ","
	}
	served := e.Server.data()
	if e.clone {
		served = "its own " + served
	}
	return fmt.Sprintf("wrong server: %s describes %s, but %s serves %s", e.File.File, e.File.data(), server, served)
}

func (id Identity) data() string {
	const most = 6
	var places []string
	for _, s := range id.Storages {
		places = slices.Concat(places, s.Files, s.Servers)
		if s.backends() == 0 {
			places = append(places, s.StateDir)
		}
	}
	if len(places) > most {
		places = append(places[:most], "...")
	}
	if id.Incomplete {
		places = append(places, "unknown data (a variable is not set, or a file is unreadable or faulty)")
	}
	text := strings.Join(places, ", ")
	if id.Hosts != nil {
		text += " in the cluster of " + strings.Join(id.Hosts, ", ")
	}
	return text
}

// Add appends s, unless nothing is known about it.
func (id *Identity) Add(s Storage) {
	if s.StateDir != "" || s.backends() > 0 {
		id.Storages = append(id.Storages, s)
	}
}

// Check returns a [*MismatchError] if server is not that of the file id. It also fails if a disk hangs.
// A server reports its identity at GET /identity. These files match it:
//
//   - The file with which it was started, after any edit, unless variables or the working directory select
//     another state directory and other data.
//   - Another file with the same backends. Some may be added or removed, or replaced if the state directory is
//     the same. A container on this Linux machine may have the directories under other paths.
//   - A file with an unset variable or an unreadable %include, if it still names all backends of the server.
//   - A file with only <admin>.
//   - The file of another host, if the two share the address of a host, and a backend of each mirror.
//
// A standalone server on another machine or in another container does not match if the caller has its own copy
// of the state directory, in use or not. Across machines, the caller needs read access to notice that copy.
func (id Identity) Check(ctx context.Context, server Identity) error {
	if len(server.Stamps) > 0 && !id.bothClustered(server) {
		// Commands must still reach a server whose disk hangs.
		clone, _ := diskguard.Call(ctx, diskguard.New(id.File), diskguard.OptionalTimeout, func() (bool, error) {
			return id.resolved(server).isCloneOf(server), nil
		}, nil)
		if clone {
			return &MismatchError{File: id, Server: server, clone: true}
		}
	}
	return diskguard.New("the data of "+id.File).Do(ctx, diskTimeout, func() error {
		if id.isFileOf(server) {
			return nil
		}
		if id := id.resolved(server); !id.hasDataOf(server) && !id.hasDataOf(id.translate(server)) {
			return &MismatchError{File: id, Server: server}
		}
		return nil
	})
}

func (id Identity) bothClustered(server Identity) bool { return id.Hosts != nil && server.Hosts != nil }

func (id Identity) isRemote(server Identity) bool {
	return server.Machine != Machine{} && server.Machine != id.Machine
}

// isFileOf reports whether the server runs with this very file, which may have been edited in any way since.
func (id Identity) isFileOf(server Identity) bool {
	if id.isRemote(server) || !sameEntry(id.File, server.File) {
		return false
	}
	if id.Variable {
		return slices.ContainsFunc(id.resolved(server).Storages, func(s Storage) bool { return server.UsesStateDir(s.StateDir) })
	}
	isOtherSiteHere := func(s Storage) bool { // one file can serve a site in each working directory
		dir, _ := filepath.Abs(s.StateDir)
		return !filepath.IsAbs(s.StateDir) && osfile.TargetExists(s.StateDir) && !server.UsesStateDir(dir)
	}
	return !slices.ContainsFunc(id.Storages, isOtherSiteHere)
}

// UsesStateDir reports whether a storage is known to have its state in dir.
func (id Identity) UsesStateDir(dir string) bool {
	return slices.ContainsFunc(id.Storages, func(s Storage) bool { return filepath.IsAbs(s.StateDir) && samePath(dir, s.StateDir) })
}

func (id Identity) hasDataOf(server Identity) bool {
	clustered := id.bothClustered(server)
	if clustered && countShared(id.Hosts, server.Hosts, strings.EqualFold) == 0 {
		return false
	}
	if !clustered && id.isRemote(server) && slices.ContainsFunc(id.Storages, Storage.isStoppedHere) {
		return false // the paths may be equal, but this machine has its own copy
	}
	otherFile := server.Machine != Machine{} && !samePath(id.File, server.File)
	if id.Incomplete && otherFile && !clustered && !id.namesAllOf(server) {
		return false
	}
	ours, theirs := id.distinctive(), server.distinctive()
	shared := countShared(ours, theirs, func(s, served Storage) bool {
		if clustered { // each host has its own
			served.StateDir = ""
		}
		return s.matches(served)
	})
	return shared >= min(len(ours), len(theirs)) // an edit may add or remove storages
}

// merged returns the backends of all storages.
func (id Identity) merged() (all Storage) {
	for _, s := range id.Storages {
		all.Files, all.Servers = append(all.Files, s.Files...), append(all.Servers, s.Servers...)
	}
	return all
}

// without returns the backends of id that other lacks.
func (id Identity) without(other Identity) Storage {
	rest, named := id.merged(), other.merged()
	rest.Files = slices.DeleteFunc(rest.Files, func(path string) bool { return countShared(named.Files, []string{path}, samePath) > 0 })
	rest.Servers = slices.DeleteFunc(rest.Servers, func(address string) bool { return slices.Contains(named.Servers, address) })
	return rest
}

func (id Identity) namesAllOf(server Identity) bool {
	return server.merged().backends() > 0 && server.without(id).backends() == 0
}

// Replaces reports whether id can take the state directory dir from the site old: no server uses dir, and the
// backends that id does not keep are files that are gone.
func (id Identity) Replaces(old Identity, dir string) bool {
	mayExist := func(path string) bool {
		_, err := os.Stat(path)
		return !errors.Is(err, fs.ErrNotExist)
	}
	dropped := old.without(id)
	gone := len(dropped.Servers) == 0 && len(dropped.Files) > 0 && !slices.ContainsFunc(dropped.Files, mayExist)
	return gone && isUnlocked(lockIn(dir))
}

// distinctive returns the storages whose backends are known, if there are any, and otherwise all.
func (id Identity) distinctive() []Storage {
	if known := slices.DeleteFunc(slices.Clone(id.Storages), func(s Storage) bool { return s.backends() == 0 }); len(known) > 0 {
		return known
	}
	return id.Storages
}

func (s Storage) backends() int { return len(s.Files) + len(s.Servers) }

// matches accepts added or removed backends, and replaced ones if the state directory is the same. That directory
// alone proves nothing, because two files in one directory have the same default.
func (s Storage) matches(served Storage) bool {
	shared := countShared(s.Files, served.Files, samePath) + countShared(s.Servers, served.Servers, strings.EqualFold)
	fewest := min(s.backends(), served.backends())
	switch {
	case fewest > 0 && shared >= fewest:
		return true
	case fewest > 0 && shared == 0:
		return false
	}
	return served.StateDir == "" || samePath(s.StateDir, served.StateDir)
}

// isStoppedHere reports whether this machine has the state directory, and no server holds its lock.
func (s Storage) isStoppedHere() bool {
	return s.StateDir != "" && isUnlocked(lockIn(s.StateDir))
}

// countShared counts the elements of ours that have an equal in theirs.
func countShared[T any](ours, theirs []T, equal func(ours, theirs T) bool) (n int) {
	for _, a := range ours {
		if slices.ContainsFunc(theirs, func(b T) bool { return equal(a, b) }) {
			n++
		}
	}
	return n
}
