// Package tempdir creates temporary files on the backends' disks. Any one disk may hang or be full,
// so work that all backends wait for must not depend on it.
package tempdir

import (
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/portablefs"
)

const (
	// createTimeout bounds the time that a disk may take to create a file.
	createTimeout = 5 * time.Second
	// ampleFree is the free space above which a disk is used without trying others. The size of the
	// file is not known in advance.
	ampleFree = 1 << 30
)

// Disks remembers which disks are hung. The zero value is ready to use.
type Disks struct {
	mu   sync.Mutex
	hung map[string]int // number of timed-out calls still running, by directory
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
func (d *Disks) Create(dirs []string, pattern string) (*os.File, error) {
	m, err := d.create(dirs, pattern, createIn)
	return m.file, err
}

func (d *Disks) create(dirs []string, pattern string, in func(dir, pattern string) (tempFile, error)) (tempFile, error) {
	var errs []error
	var best *tempFile
	for _, dir := range dirs {
		m, err := d.withTimeout(dir, func() (tempFile, error) { return in(dir, pattern) })
		if err != nil {
			errs = append(errs, err)
			continue
		}
		if best != nil && m.free <= best.free {
			m.discard()
			continue
		}
		if best != nil {
			best.discard()
		}
		if best = &m; m.free >= ampleFree {
			break
		}
	}
	if best != nil {
		return *best, nil
	}
	return tempFile{}, errors.Join(errs...)
}

func createIn(dir, pattern string) (tempFile, error) {
	f, err := portablefs.CreateTemp(dir, pattern)
	if errors.Is(err, os.ErrNotExist) && os.Mkdir(dir, 0o700) == nil {
		f, err = portablefs.CreateTemp(dir, pattern)
	}
	if err != nil {
		return tempFile{}, err
	}
	free, size := space(f)
	return tempFile{file: f, free: free, size: size}, nil
}

// withTimeout runs do, which accesses dir, and abandons it after createTimeout.
func (d *Disks) withTimeout(dir string, do func() (tempFile, error)) (tempFile, error) {
	notResponding := fmt.Errorf("the disk of %s is not responding", dir)
	if d.addHung(dir, 0) {
		return tempFile{}, notResponding
	}
	type result struct {
		tempFile
		err error
	}
	done, late := make(chan result), make(chan struct{})
	go func() {
		m, err := do()
		select {
		case done <- result{m, err}:
		case <-late:
			if err == nil {
				m.discard()
			}
			d.addHung(dir, -1)
		}
	}()
	timer := time.NewTimer(createTimeout)
	defer timer.Stop()
	select {
	case r := <-done:
		return r.tempFile, r.err
	case <-timer.C:
		d.addHung(dir, 1)
		close(late)
		return tempFile{}, notResponding
	}
}

// addHung adds more to the number of timed-out calls in dir, and reports whether there are any.
func (d *Disks) addHung(dir string, more int) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.hung == nil {
		d.hung = make(map[string]int)
	}
	if d.hung[dir] += more; d.hung[dir] == 0 {
		delete(d.hung, dir)
	}
	return d.hung[dir] > 0
}
