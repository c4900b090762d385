// Package tempdir makes temporary files on the disks of members, of which one may hang or be full: what all others wait
// for must not depend on it.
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
	// createTimeout is how long a disk may take to make a file.
	createTimeout = 5 * time.Second
	// ampleFree is what a disk has free that is not passed over. How long the file will be is not known.
	ampleFree = 1 << 30
)

// Disks remembers which disks do not answer. The zero value is ready.
type Disks struct {
	mu   sync.Mutex
	hung map[string]int // files that were not waited for any longer, by their directories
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

// Create makes a file in the first of dirs that can be used, as os.CreateTemp does: one whose disk is nearly full only if
// all others are. The last element of a directory is made if it is missing. A disk that does not answer is waited for for
// some seconds, and from then on not at all until it has answered.
func (d *Disks) Create(dirs []string, pattern string) (*os.File, error) {
	m, err := d.create(dirs, pattern, createIn)
	return m.file, err
}

func (d *Disks) create(dirs []string, pattern string, in func(dir, pattern string) (tempFile, error)) (tempFile, error) {
	var errs []error
	var first *tempFile
	for _, dir := range dirs {
		m, err := d.withTimeout(dir, func() (tempFile, error) { return in(dir, pattern) })
		switch {
		case err != nil:
			errs = append(errs, err)
		case m.free >= ampleFree:
			if first != nil {
				first.discard()
			}
			return m, nil
		case first == nil:
			first = &m
		default:
			m.discard()
		}
	}
	if first != nil {
		return *first, nil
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

// withTimeout returns what do makes in dir, if that does not take too long.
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

// addHung changes how many files a directory still owes, and tells whether it owes some.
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
