package config

import "path/filepath"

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
	return v.CreateDir && !mayExist(CreatedMarker(b.enclosing, b.current.Name))
}

// CreatedMarker returns the path of the file that records that create-dir has taken effect for a backend.
func CreatedMarker(m *Mirror, backend string) string {
	return filepath.Join(m.StateDir, backend+".created")
}

// DirToCreate returns the directory that the next start creates for a local backend, or "".
func DirToCreate(m *Mirror, backend Storage) string {
	if f, ok := backend.Kind.(*FileStorage); ok && f.CreateDir && !mayExist(CreatedMarker(m, backend.Name)) {
		return filepath.Dir(f.Path)
	}
	return ""
}
