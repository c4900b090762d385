package filestorage

import (
	"os"
	"path/filepath"
)

// Permissions of what is new. What is made beside a data file gets those of that file.
const (
	privateFile = 0o600
	privateDir  = 0o700
)

// createWithUmask creates the lock file and the blob directory of a storage, if they are missing, with
// the permissions that the umask leaves. See Options.UseUmask.
func createWithUmask(path string, opts Options) error {
	if !exists(path) { // else the lock file gets the permissions of the data file
		f, err := os.OpenFile(path+lockSuffix, os.O_RDWR|os.O_CREATE, 0o666)
		if err != nil {
			return err
		}
		if err := f.Close(); err != nil {
			return err
		}
	}
	if opts.BlobDir == "" {
		return nil
	}
	d := blobDir{path: filepath.Clean(opts.BlobDir), sync: opts.Durability == Sync, syncFile: (*os.File).Sync}
	return d.makeDir(d.path, 0o777)
}
