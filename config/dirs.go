package config

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
)

// makeStateDir creates the state directory if it is missing. The files in it get the permissions
// of its lock file.
func (m *Mirror) makeStateDir() error {
	if !m.UseUmask {
		return makeDir(m.StateDir, 0o700)
	}
	if err := makeDir(m.StateDir, 0o777); err != nil {
		return err
	}
	lock, err := os.OpenFile(filepath.Join(m.StateDir, "lock"), os.O_CREATE|os.O_RDWR, 0o666)
	if err != nil {
		return err
	}
	return lock.Close()
}

// makeDir creates a directory and its missing parents with the given permissions, less the umask.
// Each is fsynced in its parent; otherwise a crash could lose what was fsynced below it.
func makeDir(path string, mode fs.FileMode) error {
	err := os.Mkdir(path, mode)
	if errors.Is(err, fs.ErrNotExist) {
		if err := makeDir(filepath.Dir(path), mode); err != nil {
			return err
		}
		err = os.Mkdir(path, mode)
	}
	if errors.Is(err, fs.ErrExist) {
		if info, statErr := os.Stat(path); statErr == nil && info.IsDir() {
			return nil
		}
	}
	if err != nil {
		return err
	}
	parent, err := os.Open(filepath.Dir(path))
	if err != nil {
		return err
	}
	return errors.Join(parent.Sync(), parent.Close())
}
