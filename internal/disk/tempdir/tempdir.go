// Package tempdir creates temporary files on the backends' disks. Any one disk may hang or be full,
// so work that all backends wait for must not depend on it.
package tempdir

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/disk/portablefs"
)

const (
	// timeout bounds each call other than a write. Backends read temporary files during their votes, so
	// all commits may be waiting.
	timeout = 4 * time.Second
	// writeTimeout bounds a write, for which only one client waits. A busy disk delays writes more.
	writeTimeout = 10 * time.Second
	// maxDirs is the number of directories above which idle ones are forgotten. The checks of a server use about five for each mirror.
	maxDirs = 1024
	// ampleFree is the free space above which a disk is used without trying others. The size of the
	// file is not known in advance.
	ampleFree = 1 << 30
)

// Disks remembers which disks are hung. The zero value is ready to use.
type Disks struct {
	mu   sync.Mutex
	dirs map[string]*disk
}

// disk guards the calls to one directory. Each kind of call has its own guard, because a disk that cannot
// create files may still read and write those that it has.
type disk struct{ names, reads, writes *diskguard.Guard }

func (d *Disks) of(dir string) *disk {
	dir = filepath.Clean(dir)
	d.mu.Lock()
	defer d.mu.Unlock()
	if known := d.dirs[dir]; known != nil {
		return known
	}
	if d.dirs == nil {
		d.dirs = make(map[string]*disk)
	}
	if len(d.dirs) >= maxDirs {
		maps.DeleteFunc(d.dirs, func(_ string, k *disk) bool { return k.names.Idle() && k.reads.Idle() && k.writes.Idle() })
	}
	d.dirs[dir] = &disk{diskguard.New(dir), diskguard.New(dir), diskguard.New(dir)}
	return d.dirs[dir]
}

// strictest returns the guard for creating and removing files, or another one that has found the disk hung.
func (k *disk) strictest() *diskguard.Guard {
	switch {
	case k.reads.Hung():
		return k.reads
	case k.writes.Hung():
		return k.writes
	}
	return k.names
}

// tempFile is a new file, or the result of a probe, with the free space and the size of its disk.
type tempFile struct {
	file       *os.File // nil for a probe
	fault      error    // why a probe could not write its file
	free, size uint64
}

func (m tempFile) discard() {
	if m.file == nil {
		return
	}
	_ = m.file.Close() // its content is not needed
	_ = os.Remove(m.file.Name())
}

// Create creates a file like os.CreateTemp in the first usable directory of dirs. If all disks are
// nearly full, it uses the one with the most space. It creates the last element of a directory if
// it is missing. A disk that does not respond within a few seconds is skipped until it has
// responded.
func (d *Disks) Create(dirs []string, pattern string) (*File, error) {
	return d.fileOf(d.create(dirs, pattern, createIn))
}

// Choose returns the directory that [Disks.Create] would use, or "" if none is usable. It creates no
// directory.
func (d *Disks) Choose(dirs ...string) string {
	m, _ := d.create(dirs, probePattern, createInExisting) // the caller's own attempt reports the error
	if m.file == nil {
		return ""
	}
	defer d.release(m)
	return filepath.Dir(m.file.Name())
}

// CreateIn is like os.CreateTemp.
func (d *Disks) CreateIn(dir, pattern string) (*File, error) {
	return d.fileOf(d.create([]string{cmp.Or(dir, os.TempDir())}, pattern, func(dir, pattern string) (m tempFile, err error) {
		m.file, err = portablefs.CreateTemp(dir, pattern)
		return m, err
	}))
}

func (d *Disks) fileOf(m tempFile, err error) (*File, error) {
	if m.file == nil {
		return nil, err
	}
	return &File{file: m.file, disk: d.of(filepath.Dir(m.file.Name())), WriteTimeout: writeTimeout}, nil
}

// release discards a file that was not chosen.
func (d *Disks) release(m tempFile) {
	if f, _ := d.fileOf(m, nil); f != nil {
		f.Discard()
	}
}

func (d *Disks) create(dirs []string, pattern string, in func(dir, pattern string) (tempFile, error)) (tempFile, error) {
	var errs []error
	var best *tempFile
	for _, dir := range dirs {
		m, err := diskguard.Call(context.Background(), d.of(dir).strictest(), timeout, func() (tempFile, error) { return in(dir, pattern) }, tempFile.discard)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		if best != nil && m.free <= best.free {
			d.release(m)
			continue
		}
		if best != nil {
			d.release(*best)
		}
		best = &m
		if m.free >= ampleFree {
			break
		}
	}
	if best != nil {
		return *best, nil
	}
	return tempFile{}, errors.Join(errs...)
}

func createIn(dir, pattern string) (tempFile, error) {
	m, err := createInExisting(dir, pattern)
	if errors.Is(err, os.ErrNotExist) && os.Mkdir(dir, 0o700) == nil {
		return createInExisting(dir, pattern)
	}
	return m, err
}

func createInExisting(dir, pattern string) (tempFile, error) {
	f, err := createTemp(dir, pattern)
	if err != nil {
		return tempFile{}, err
	}
	free, size := space(f)
	return tempFile{file: f, free: free, size: size}, nil
}
