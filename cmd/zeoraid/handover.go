package main

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/zeoraid/raidstorage/config"
)

// handover gives files of root to the user who the server is going to be. Earlier versions
// ran as root whatever <runner> said, and left them: their site must start all the same.
//
// It is done by root in directories that others may write to. So nothing is reached through
// a symbolic link, only what belongs to root is given away, and no file that has a second
// name, which may be one elsewhere.
type handover struct {
	uid, gid int
	away     []string // files whose disks are not mounted: their mount points stay root's
	given    int
	kept     []string // what the user cannot read then
}

// all gives away what a server with this configuration has made. Blobs come first: where
// the files that every server writes are the user's, all is, and is not looked at again.
func (h *handover) all(cfg *config.Config) error {
	var errs []error
	do := func(path string, prefix bool) { errs = append(errs, h.path(path, prefix)) }
	var storages func([]config.Storage)
	storages = func(some []config.Storage) {
		for _, v := range some {
			switch k := v.Kind.(type) {
			case *config.FileStorage:
				if k.ReadOnly {
					continue
				}
				if slices.ContainsFunc([]string{k.Path, k.Path + ".index", k.Path + ".lock", k.BlobDir}, rootOwns) {
					if k.BlobDir != "" {
						do(k.BlobDir, false)
						do(k.BlobDir+".old", false)
					}
					do(k.Path, true)
				}
				if dir := absolute(filepath.Dir(k.Path)); rootOwns(dir) && ours(dir, cfg) && !slices.Contains(h.away, k.Path) {
					errs = append(errs, h.directory(dir))
				}
			case *config.Mirror:
				h.away = append(h.away, k.Away()...)
				storages(k.Members)
				mode := fs.FileMode(0o700)
				if k.UseUmask {
					mode = 0o777
				}
				_ = os.Mkdir(k.StateDir, mode) // root may do it where the user may not
				do(k.StateDir, false)
			}
		}
	}
	storages(cfg.Here())
	for _, f := range cfg.Log.Files {
		if !f.Standard() {
			do(f.Path, true)
		}
	}
	if cfg.Server.PIDFile != "" {
		do(cfg.Server.PIDFile, false)
	}
	return errors.Join(errs...)
}

// path gives away what is at path and below it; with prefix also the files beside it whose
// names go on with a dot, as Data.fs.index.
func (h *handover) path(path string, prefix bool) error {
	path = absolute(path)
	dir, err := os.OpenRoot(filepath.Dir(path))
	if errors.Is(err, fs.ErrNotExist) {
		return nil // its disk may come later
	}
	if err != nil {
		return err
	}
	defer dir.Close()
	names := []string{filepath.Base(path)}
	if prefix {
		entries, err := fs.ReadDir(dir.FS(), ".")
		if err != nil {
			return err
		}
		for _, e := range entries {
			if strings.HasPrefix(e.Name(), names[0]+".") {
				names = append(names, e.Name())
			}
		}
	}
	var errs []error
	for _, name := range names {
		if info, err := dir.Lstat(name); err != nil || info.Mode().Type() == fs.ModeSymlink {
			continue // what is not there, and a link, are nothing to give away
		}
		errs = append(errs, fs.WalkDir(dir.FS(), name, func(name string, _ fs.DirEntry, err error) error {
			if err == nil {
				err = h.give(dir, name)
			}
			if errors.Is(err, fs.ErrNotExist) {
				return nil
			}
			return err
		}))
	}
	return errors.Join(errs...)
}

// directory gives away a directory, and nothing in it.
func (h *handover) directory(path string) error {
	dir, err := os.OpenRoot(filepath.Dir(path))
	if err != nil {
		return err
	}
	return errors.Join(h.give(dir, filepath.Base(path)), dir.Close())
}

// give gives away one file or directory in dir. It changes the very file that it has looked
// at, whatever has the name meanwhile.
func (h *handover) give(dir *os.Root, name string) error {
	named, err := dir.Lstat(name)
	if err != nil || !named.IsDir() && !named.Mode().IsRegular() {
		return err
	}
	f, err := dir.OpenFile(name, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return err
	}
	stat, ok := info.Sys().(*syscall.Stat_t)
	switch {
	case !ok || stat.Uid != 0 || !os.SameFile(info, named):
		return nil
	case !info.IsDir() && stat.Nlink != 1:
		if info.Mode()&0o004 == 0 {
			h.kept = append(h.kept, filepath.Join(dir.Name(), name))
		}
		return nil
	}
	h.given++
	return f.Chown(h.uid, h.gid)
}

// ours tells whether a directory is there and has nothing in it but what the configuration
// names, so that it can be given away itself.
func ours(dir string, cfg *config.Config) bool {
	var known []string
	add := func(path string) { known = append(known, absolute(path)) }
	add(cfg.Path)
	add(cfg.Server.PIDFile)
	for _, f := range cfg.Log.Files {
		add(f.Path)
	}
	var storages func([]config.Storage)
	storages = func(some []config.Storage) {
		for _, v := range some {
			switch k := v.Kind.(type) {
			case *config.FileStorage:
				add(k.Path)
				add(k.BlobDir)
			case *config.Mirror:
				add(k.StateDir)
				storages(k.Members)
			}
		}
	}
	storages(cfg.Here())
	entries, err := os.ReadDir(dir)
	return err == nil && !slices.ContainsFunc(entries, func(e os.DirEntry) bool {
		path := filepath.Join(absolute(dir), e.Name())
		return e.Name() != "lost+found" && !slices.ContainsFunc(known, func(k string) bool { return path == k || strings.HasPrefix(path, k+".") })
	})
}

func absolute(path string) string {
	if abs, err := filepath.Abs(path); err == nil {
		return abs
	}
	return path
}

func rootOwns(path string) bool {
	info, err := os.Lstat(path)
	if err != nil {
		return false
	}
	stat, ok := info.Sys().(*syscall.Stat_t)
	return ok && stat.Uid == 0
}
