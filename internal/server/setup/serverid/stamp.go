package serverid

// Equal paths may lead to a clone, and different ones to the same data. Stamps distinguish these cases.

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
)

// Stamp identifies a directory. The zero value is unknown.
type Stamp struct {
	// Device and Inode can be compared only under the same running kernel.
	Device uint64 `json:"device"`
	Inode  uint64 `json:"inode"`
	// Started is when a server last wrote the lock of a state directory, in Unix microseconds.
	Started int64 `json:"started,omitempty"`
}

func stampOf(dir string) (s Stamp) {
	if info, err := os.Stat(dir); err == nil {
		s.Device, s.Inode = inodeOf(info)
	}
	if info, err := os.Stat(lockIn(dir)); err == nil {
		s.Started = info.ModTime().UnixMicro()
	}
	return s
}

func (s Stamp) sameInode(other Stamp) bool {
	return s.Inode != 0 && s.Inode == other.Inode && s.Device == other.Device
}

func lockIn(dir string) string { return filepath.Join(dir, "lock") }

// Stamper stamps the directories of a server. The zero value is ready for concurrent use.
type Stamper struct {
	guards sync.Map // a *diskguard.Guard for each directory
}

// Stamp returns id with its stamps, except those on disks that hang.
func (s *Stamper) Stamp(ctx context.Context, id Identity) Identity {
	id.Stamps = make(map[string]Stamp)
	for _, dir := range id.dirs() {
		guard, _ := s.guards.LoadOrStore(dir, diskguard.New(dir))
		stamp, _ := diskguard.Call(ctx, guard.(*diskguard.Guard), diskguard.OptionalTimeout, func() (Stamp, error) { return stampOf(dir), nil }, nil)
		if stamp != (Stamp{}) {
			id.Stamps[dir] = stamp
		}
	}
	return id
}

// dirs returns the known directories of the configuration, the state and the data.
func (id Identity) dirs() []string {
	dirs := []string{filepath.Dir(id.File)}
	for _, s := range id.Storages {
		dirs = append(dirs, s.StateDir)
		for _, path := range s.Files {
			dirs = append(dirs, filepath.Dir(path))
		}
	}
	return slices.DeleteFunc(dirs, func(dir string) bool { return !filepath.IsAbs(dir) })
}

func (id Identity) sharesKernel(server Identity) bool {
	return id.Machine.Boot != "" && id.Machine.Boot == server.Machine.Boot
}

// isCloneOf reports whether a server has used the state directories of id, and none of them is that of server.
func (id Identity) isCloneOf(server Identity) (clone bool) {
	for _, s := range id.Storages {
		if relevant := id.isRemote(server) || server.UsesStateDir(s.StateDir); !relevant || !filepath.IsAbs(s.StateDir) {
			continue
		}
		if lock, err := os.Open(lockIn(s.StateDir)); err == nil { // makes NFS refresh its attributes
			lock.Close()
		} else if !errors.Is(err, fs.ErrPermission) {
			continue
		}
		ours := stampOf(s.StateDir)
		for _, served := range server.Storages {
			if served.StateDir == "" {
				continue
			}
			theirs := server.Stamps[served.StateDir]
			differs := ours.Started != 0 && theirs.Started != 0 && ours.Started != theirs.Started
			if id.sharesKernel(server) {
				differs = ours.Inode != 0 && theirs.Inode != 0 && !ours.sameInode(theirs)
			}
			if !differs {
				return false
			}
			clone = true
		}
	}
	return clone
}

// translate returns server with the paths that id has for the same directories, as outside its container.
func (id Identity) translate(server Identity) Identity {
	if !id.sharesKernel(server) {
		return server
	}
	dirs := id.dirs()
	dir := func(theirs string) string {
		stamp, known := server.Stamps[theirs]
		if i := slices.IndexFunc(dirs, func(ours string) bool { return known && stamp.sameInode(stampOf(ours)) }); i >= 0 {
			return dirs[i]
		}
		return theirs
	}
	file := func(path string) string { return filepath.Join(dir(filepath.Dir(path)), filepath.Base(path)) }
	if server.File != "" {
		server.File = file(server.File)
	}
	server.Storages = slices.Clone(server.Storages)
	for i, s := range server.Storages {
		s.StateDir, s.Files = dir(s.StateDir), slices.Clone(s.Files)
		for j, path := range s.Files {
			s.Files[j] = file(path)
		}
		server.Storages[i] = s
	}
	return server
}
