// Package conffile replaces a configuration file atomically, and keeps its owner, mode and access control list.
package conffile

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"github.com/zeoraid/raidstorage/internal/disk/mounts"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/disk/portablefs"
)

// maxSize is the limit of package config.
const maxSize = 1 << 20

// File is a configuration file that is being edited.
type File struct {
	Text string // as last read or written

	path string // without symbolic links, which must stay
	info fs.FileInfo
	dir  *os.File // locked
}

// Open reads the file at path, and excludes other callers of Open until Close.
func Open(path string) (*File, error) {
	real, err := filepath.EvalSymlinks(path)
	if err != nil {
		return nil, err
	}
	f := &File{path: real}
	if f.dir, err = os.Open(filepath.Dir(real)); err != nil { // a lock on the file would end with its replacement
		return nil, err
	}
	// NFS cannot lock a directory. Replace then still notices most other edits.
	if errors.Is(portablefs.TryLock(f.dir), portablefs.ErrLocked) {
		f.Close()
		return nil, fmt.Errorf("another command is editing a file in %s", f.dir.Name())
	}
	if f.Text, err = f.read(); err != nil {
		f.Close()
		return nil, err
	}
	return f, nil
}

// Close releases the lock.
func (f *File) Close() { f.dir.Close() } // nothing was written through it

func (f *File) read() (_ string, err error) {
	if f.info, err = os.Stat(f.path); err != nil {
		return "", err
	}
	if !f.info.Mode().IsRegular() || f.info.Size() > maxSize {
		return "", fmt.Errorf("%s is not a configuration file", f.path)
	}
	text, err := os.ReadFile(f.path)
	return string(text), err
}

// Obstacle returns the reason why Replace must not be called, or "".
func (f *File) Obstacle() string {
	const writable = 2 // see access(2)
	owner := f.info.Sys().(*syscall.Stat_t).Uid
	switch euid := os.Geteuid(); {
	case mounts.IsListed(f.path):
		return "it is a mount point"
	case f.info.Mode()&0o200 == 0, syscall.Access(f.path, writable) != nil:
		return "it is read-only"
	case syscall.Access(f.dir.Name(), writable) != nil:
		return "its directory is read-only"
	case euid != 0 && euid != int(owner):
		return "it belongs to another user"
	}
	return ""
}

// Replace gives the file new contents, unless another program has changed it. A crash leaves the old or the new ones.
func (f *File) Replace(text string) error {
	temp := filepath.Join(f.dir.Name(), "."+filepath.Base(f.path)+".new")
	os.Remove(temp) // left by a crash; write reports it if it stays
	defer os.Remove(temp)
	if err := f.write(temp, text); err != nil {
		return err
	}
	if now, err := f.read(); err != nil {
		return err
	} else if now != f.Text {
		return fmt.Errorf("another program has changed %s", f.path)
	}
	if err := os.Rename(temp, f.path); err != nil {
		return err
	}
	f.Text = text
	return osfile.SyncParent(f.path)
}

func (f *File) write(path, text string) error {
	out, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	_, err = out.WriteString(text)
	return errors.Join(err, f.imitate(out), out.Sync(), out.Close())
}

// imitate gives out the permissions of f. It changes only what differs, because some file systems refuse all changes.
func (f *File) imitate(out *os.File) error {
	info, err := out.Stat()
	if err == nil && !osfile.SameOwner(info, f.info) {
		owner := f.info.Sys().(*syscall.Stat_t)
		err = out.Chown(int(owner.Uid), int(owner.Gid))
	}
	if err == nil && info.Mode() != f.info.Mode() {
		err = out.Chmod(f.info.Mode())
	}
	if err != nil {
		return err
	}
	return copyACL(out, f.path)
}
