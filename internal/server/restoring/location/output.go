package location

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/zeoraid/raidstorage/internal/disk/osfile"
)

// CheckOutput returns an error if path, the value of a flag -o, exists or its directory does not.
func CheckOutput(path string) error {
	switch _, err := os.Lstat(path); {
	case err == nil:
		return Refuse("existing files are never overwritten: specify another name with -o", "%s already exists", path)
	case !errors.Is(err, fs.ErrNotExist):
		return err
	}
	_, err := os.Stat(filepath.Dir(path))
	return err
}

// WriteOutput calls write with a new, private file. The file gets the name path only if write succeeds, and
// replaces no other.
func WriteOutput(path string, write func(*os.File) error) error {
	f, err := os.CreateTemp(filepath.Dir(path), ".zeoraid-*.partial")
	if err != nil {
		return err
	}
	defer os.Remove(f.Name())
	if err = write(f); err == nil {
		err = f.Sync()
	}
	if err := errors.Join(err, f.Close()); err != nil {
		return err
	}
	if os.Link(f.Name(), path) != nil { // unlike a rename, a link cannot replace a file
		if err := CheckOutput(path); err != nil {
			return err
		}
		if err := os.Rename(f.Name(), path); err != nil { // the file system has no hard links
			return err
		}
	}
	return osfile.SyncParent(path)
}
