package daemon

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/zeoraid/raidstorage/internal/disk/mounts"
	"github.com/zeoraid/raidstorage/internal/disk/portablefs"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
)

// handover changes the owner of root's files to the user that the server will run as. Earlier
// versions ran as root regardless of <runner>, and a site with their files must still start.
//
// Root does this in directories that other users may be able to write. So it follows no symbolic
// link, changes only what root owns, and skips files with several hard links, one of which could be
// outside the database.
type handover struct {
	uid, gid  int
	restoring bool     // empty directories may be new disks
	unmounted []string // data files whose disk is not mounted; root keeps their mount points
	skipped   []string // hard-linked files that the user will be unable to read
	chowned   int
}

// chownAll hands over everything that a server with this configuration has created.
func (h *handover) chownAll(cfg *config.Config) error {
	var errs []error
	var mirrors []*config.Mirror
	for _, kind := range localStorages(cfg) {
		switch k := kind.(type) {
		case *config.FileStorage:
			errs = append(errs, h.chownStorage(k, cfg))
		case *config.Mirror:
			if h.restoring {
				h.unmounted = append(h.unmounted, awayDuringRestore(k)...)
			} else {
				h.unmounted = append(h.unmounted, running.AwayFiles(k)...)
			}
			mirrors = append(mirrors, k)
		}
	}
	for _, m := range mirrors { // after the backends, whose files may be in a state directory
		_ = os.Mkdir(m.StateDir, dirMode(m.UseUmask)) // the user may be unable to create it
		errs = append(errs, h.chownTree(m.StateDir, false))
	}
	for _, f := range cfg.Log.Files {
		if !f.Standard() {
			errs = append(errs, h.chownTree(f.Path, true))
		}
	}
	if cfg.Server.PIDFile != "" {
		errs = append(errs, h.chownTree(cfg.Server.PIDFile, false))
	}
	return errors.Join(errs...)
}

// chownStorage hands over a file storage. It changes the blobs first, so that a later start can
// conclude from the owner of the data files that the blob tree need not be walked again.
func (h *handover) chownStorage(f *config.FileStorage, cfg *config.Config) error {
	if f.ReadOnly {
		return nil
	}
	var errs []error
	if parent := filepath.Dir(absolute(f.BlobDir)); h.restoring && f.BlobDir != "" && ownedByRoot(parent) &&
		!slices.Contains(h.unmounted, f.Path) && (isMissing(f.Path) || mounts.IsPoint(parent)) {
		_ = os.Mkdir(f.BlobDir, dirMode(f.UseUmask)) // the user is unable to create it
	}
	if slices.ContainsFunc(writtenFiles(f), ownedByRoot) {
		if f.BlobDir != "" {
			errs = append(errs, h.chownTree(f.BlobDir, false), h.chownTree(f.BlobDir+".old", false))
		}
		errs = append(errs, h.chownTree(f.Path, true))
	}
	if dir := absolute(filepath.Dir(f.Path)); ownedByRoot(dir) && isDedicated(dir, cfg) && !slices.Contains(h.unmounted, f.Path) {
		errs = append(errs, h.chownDir(dir))
	}
	return errors.Join(errs...)
}

// chownTree hands over path and everything below it. With siblings, it includes the files whose
// names add a dot and a suffix to path, such as Data.fs.index.
func (h *handover) chownTree(path string, siblings bool) error {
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
	if siblings {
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
			continue
		}
		errs = append(errs, fs.WalkDir(dir.FS(), name, func(name string, e fs.DirEntry, err error) error {
			if err == nil && e.IsDir() && e.Name() != "lost+found" && portablefs.IsSystemEntry(e.Name()) { // a snapshot is read-only
				return fs.SkipDir
			}
			if err == nil {
				err = h.chown(dir, name)
			}
			if errors.Is(err, fs.ErrNotExist) {
				return nil
			}
			return err
		}))
	}
	return errors.Join(errs...)
}

// chownDir hands over a directory without its contents.
func (h *handover) chownDir(path string) error {
	dir, err := os.OpenRoot(filepath.Dir(path))
	if err != nil {
		return err
	}
	return errors.Join(h.chown(dir, filepath.Base(path)), dir.Close())
}

// chown hands over one file or directory in dir. It checks and changes the same open file, so that
// a concurrent rename cannot substitute another one.
func (h *handover) chown(dir *os.Root, name string) error {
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
			h.skipped = append(h.skipped, filepath.Join(dir.Name(), name))
		}
		return nil
	}
	h.chowned++
	return f.Chown(h.uid, h.gid)
}

// isDedicated reports whether dir exists and contains only what the configuration names, so that
// the directory itself can be handed over.
func isDedicated(dir string, cfg *config.Config) bool {
	var known []string
	add := func(path string) { known = append(known, absolute(path)) }
	add(cfg.Path)
	add(cfg.Server.PIDFile)
	for _, f := range cfg.Log.Files {
		add(f.Path)
	}
	for _, kind := range localStorages(cfg) {
		switch k := kind.(type) {
		case *config.FileStorage:
			add(k.Path)
			add(k.BlobDir)
		case *config.Mirror:
			add(k.StateDir)
		}
	}
	entries, err := os.ReadDir(dir)
	return err == nil && !slices.ContainsFunc(entries, func(e os.DirEntry) bool {
		path := filepath.Join(absolute(dir), e.Name())
		return !portablefs.IsSystemEntry(e.Name()) && !slices.ContainsFunc(known, func(k string) bool {
			return path == k || strings.HasPrefix(path, k+".") || strings.HasPrefix(k, path+"/") && e.IsDir() && isDedicated(path, cfg)
		})
	})
}

func dirMode(useUmask bool) fs.FileMode {
	if useUmask {
		return 0o777
	}
	return 0o700
}

func absolute(path string) string {
	if abs, err := filepath.Abs(path); err == nil {
		return abs
	}
	return path
}

func ownedByRoot(path string) bool {
	info, err := os.Lstat(path)
	if err != nil {
		return false
	}
	stat, ok := info.Sys().(*syscall.Stat_t)
	return ok && stat.Uid == 0
}
