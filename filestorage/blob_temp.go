package filestorage

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/zeoraid/raidstorage/internal/osfile"
	"github.com/zeoraid/raidstorage/storage"
)

// A blob is staged in tmp and renamed into place. Where a symbolic link leads a part of the tree to
// another file system, it is staged in its object's directory instead, so that the vote still only
// renames it. The names of temporary files contain the session, which lets a pack remove those that
// a crash left there.

// tempPrefix begins the names of the temporary files of this session.
func (d *blobDir) tempPrefix() string { return blobTempPrefix + d.session }

func isTemp(name string) bool {
	return strings.HasPrefix(name, blobTempPrefix) && strings.HasSuffix(name, blobTempSuffix)
}

// stagingDir makes the directory of oid and returns where its next blob is staged. It recreates tmp,
// which cleanup jobs remove, unless the blob directory itself is gone.
func (d *blobDir) stagingDir(oid storage.OID) (string, error) {
	temp, err := os.Stat(d.temp())
	if isMissing(err) {
		if !d.isPresent() {
			return "", fmt.Errorf("the blob directory is missing or its disk is not mounted: %w", err)
		}
		if err = d.makeDir(d.temp(), 0o777); err == nil {
			temp, err = os.Stat(d.temp())
		}
	}
	if err != nil {
		return "", err
	}
	dir, err := d.makeOIDDir(oid)
	if err != nil {
		return "", err
	}
	if info, err := os.Stat(dir); err == nil && !osfile.SameDevice(temp, info) {
		return dir, nil
	}
	return d.temp(), nil
}

// createTemp creates the file in which a blob of oid is staged.
func (d *blobDir) createTemp(oid storage.OID) (f *os.File, err error) {
	for range placeAttempts {
		var dir string
		if dir, err = d.stagingDir(oid); err != nil {
			return nil, err
		}
		// A pack may have removed the empty directory meanwhile.
		if f, err = os.CreateTemp(dir, d.tempPrefix()+"*"+blobTempSuffix); !isMissing(err) {
			break
		}
	}
	return f, err
}

// move renames a staged blob, or copies it where a mount boundary prevents that. Bind mounts of one
// device are such a boundary, which stagingDir cannot see. The new name is not durable yet.
func (d *blobDir) move(from, to string) error {
	err := os.Rename(from, to)
	if !errors.Is(err, syscall.EXDEV) {
		return err
	}
	if err := d.copyFile(from, to); err != nil {
		return err
	}
	_ = os.Remove(from) // the next open or pack removes it otherwise
	return nil
}

// removeTempBlob removes a staged blob. A failure is only logged, because the next open retries.
func (s *Storage) removeTempBlob(path string) {
	if err := ignoreMissing(os.Remove(path)); err != nil {
		s.log.Warn("failed to remove temporary blob file", "backend", s.path, "err", err)
	}
}

// removeTemps removes our files in tmp that a crash, or Close, left. The caller holds the lock of the
// data file, so they are not in use. Python's stay: a client that shares the directory may be using them.
func (d *blobDir) removeTemps() error {
	entries, err := os.ReadDir(d.temp())
	errs := []error{ignoreMissing(err)}
	for _, e := range entries {
		if isTemp(e.Name()) {
			errs = append(errs, ignoreMissing(os.Remove(filepath.Join(d.temp(), e.Name()))))
		}
	}
	return errors.Join(errs...)
}

// removeIfStale removes the entry of an object's directory if it is a temporary file of an earlier session.
func (d *blobDir) removeIfStale(dir string, e fs.DirEntry) {
	if d.session != "" && isTemp(e.Name()) && !strings.HasPrefix(e.Name(), d.tempPrefix()) {
		_ = os.Remove(filepath.Join(dir, e.Name())) // it only wastes space
	}
}
