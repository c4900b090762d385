package tempdir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
)

const (
	probePattern = ".zeoraid-probe-*"
	// probeBytes is written by a probe. It is more than file systems keep inside an inode.
	probeBytes = 8 << 10
	// minFree is the free space below which a disk counts as full, or a tenth of a small disk.
	minFree = 16 << 20
)

// Probe checks that a temporary file can be written in the directory that [Disks.Create] would choose.
// If wasFull is set, twice the free space is required, so that the result does not flap. The error
// text stays the same as long as the fault does.
func (d *Disks) Probe(dirs []string, wasFull bool) error {
	return d.probe(dirs, wasFull, createIn)
}

func (d *Disks) probe(dirs []string, wasFull bool, in func(dir, pattern string) (tempFile, error)) error {
	m, err := d.create(dirs, probePattern, func(dir, pattern string) (tempFile, error) {
		m, err := in(dir, pattern)
		if err != nil {
			return m, probeError(dir, err)
		}
		defer m.discard() // here, because it may hang too
		_, err = m.file.Write(make([]byte, probeBytes))
		need := min(minFree, m.size/10)
		if wasFull {
			need *= 2
		}
		result := tempFile{free: m.free}
		if m.free < need {
			result.fault = fmt.Errorf("the disk of %s is full", filepath.Clean(dir))
		} else if err != nil {
			result.fault = probeError(dir, err)
		}
		return result, nil
	})
	return errors.Join(err, m.fault)
}

// probeError leaves the random file name out of err.
func probeError(dir string, err error) error {
	if e, ok := errors.AsType[*fs.PathError](err); ok {
		err = e.Err
	}
	return &os.PathError{Op: "write in", Path: filepath.Clean(dir), Err: err}
}
