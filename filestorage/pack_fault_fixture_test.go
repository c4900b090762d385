package filestorage_test

import (
	"path/filepath"
	"sync/atomic"

	"github.com/zeoraid/raidstorage/filestorage"
)

// failingDir fails one directory or file operation of a pack.
type failingDir struct {
	filestorage.DirOps
	at    int64
	err   error
	calls atomic.Int64
	what  atomic.Value // the call that failed
}

func (d *failingDir) fails(call string) error {
	if d.calls.Add(1)-1 != d.at {
		return nil
	}
	d.what.Store(call)
	return d.err
}

func (d *failingDir) Create(path string) (filestorage.File, error) {
	if err := d.fails("create"); err != nil {
		return nil, err
	}
	f, err := d.DirOps.Create(path)
	return &failingPart{f, d}, err
}

func (d *failingDir) Remove(path string) error {
	if err := d.fails("remove"); err != nil {
		return err
	}
	return d.DirOps.Remove(path)
}

func (d *failingDir) Link(old, new string) error {
	if err := d.fails("link"); err != nil {
		return err
	}
	return d.DirOps.Link(old, new)
}

func (d *failingDir) Rename(old, new string) error {
	if err := d.fails("rename to " + filepath.Ext(new)); err != nil {
		return err
	}
	return d.DirOps.Rename(old, new)
}

func (d *failingDir) SyncDir(path string) error {
	if err := d.fails("sync the directory"); err != nil {
		return err
	}
	return d.DirOps.SyncDir(path)
}

// failingPart is a file that the pack creates.
type failingPart struct {
	filestorage.File
	dir *failingDir
}

// WriteAt writes only half of b if it fails.
func (f *failingPart) WriteAt(b []byte, off int64) (int, error) {
	if err := f.dir.fails("write"); err != nil {
		n, _ := f.File.WriteAt(b[:len(b)/2], off)
		return n, err
	}
	return f.File.WriteAt(b, off)
}

func (f *failingPart) Sync() error {
	if err := f.dir.fails("sync"); err != nil {
		return err
	}
	return f.File.Sync()
}
