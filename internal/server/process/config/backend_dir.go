package config

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
)

// A missing directory usually means an unmounted disk, so the server does not create it: a resync would
// fill the disk that holds the mount point. The key create-dir allows it once. A marker in the state
// directory, which is on another disk, records that.

// createDir reads the key create-dir of the current storage, and reports whether it has yet to take effect.
func (b *builder) createDir(s *section, v *FileStorage) bool {
	if b.config.Cluster == nil || b.enclosing == nil {
		s.ignore("create-dir", "it applies only to a backend in a <cluster>", isBool)
		return false
	}
	s.boolean("create-dir", &v.CreateDir)
	return v.CreateDir && !mayExist(b.enclosing.createdMarker(b.current.Name))
}

func (m *Mirror) createdMarker(backend string) string {
	return filepath.Join(m.StateDir, backend+".created")
}

// dirToCreate returns the directory that the next start creates for a local backend, or "".
func (m *Mirror) dirToCreate(backend Storage) string {
	if f, ok := backend.Kind.(*FileStorage); ok && f.CreateDir && !mayExist(m.createdMarker(backend.Name)) {
		return filepath.Dir(f.Path)
	}
	return ""
}

// createBackendDir applies create-dir to a local backend. The state directory must exist.
func (m *Mirror) createBackendDir(backend Storage) error {
	dir := m.dirToCreate(backend)
	if dir == "" {
		return nil
	}
	err, ended := withDiskTimeout(func() error { return makeDir(dir, 0o750) })
	switch {
	case !ended:
		return fmt.Errorf("create directory %s of backend %s: its disk does not respond", dir, backend.Name)
	case errors.Is(err, fs.ErrPermission):
		return fmt.Errorf("create directory of backend %s: %w; mount its disk, and run as root: install -d -o %d %s",
			backend.Name, err, os.Geteuid(), plaintext.Typed(dir))
	case err != nil:
		return fmt.Errorf("create directory of backend %s: %w", backend.Name, err)
	}
	marker := m.createdMarker(backend.Name)
	if err := os.WriteFile(marker, nil, 0o600); err != nil {
		return fmt.Errorf("state-dir: %w", err)
	}
	return osfile.SyncParent(marker)
}
