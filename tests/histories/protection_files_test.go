package histories_test

// This file has the equivalents of shell commands.

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// tempName returns an unused name for home, file and blobDir.
func (r *protRun) tempName(purpose string) string {
	r.dirs++
	return fmt.Sprint(purpose, r.dirs)
}

func (r *protRun) tempDir(purpose string) string {
	dir := r.home(r.tempName(purpose))
	r.must("mkdir", os.Mkdir(dir, 0o700))
	return dir
}

func (r *protRun) short(path string) string {
	return strings.ReplaceAll(strings.TrimPrefix(path, r.dir+"/"), "0x00/", "")
}

func (r *protRun) read(path string) []byte {
	data, err := os.ReadFile(path)
	r.must("read", err)
	return data
}

func (r *protRun) stat(path string) fs.FileInfo {
	info, err := os.Stat(path)
	r.must("stat", err)
	return info
}

func (r *protRun) walk(top string, visit func(path string, info fs.FileInfo)) {
	r.must("walk", filepath.Walk(top, func(path string, info fs.FileInfo, err error) error {
		if err == nil {
			visit(path, info)
		}
		return err
	}))
}

// glob expands a pattern as a shell does, which omits hidden files.
func (r *protRun) glob(pattern string) (paths []string) {
	all, err := filepath.Glob(pattern)
	r.must("glob", err)
	for _, path := range all {
		if !strings.HasPrefix(filepath.Base(path), ".") {
			paths = append(paths, path)
		}
	}
	return paths
}

// remove is rm -rf.
func (r *protRun) remove(patterns ...string) {
	for _, pattern := range patterns {
		for _, path := range r.glob(pattern) {
			r.must("remove", os.RemoveAll(path))
		}
	}
}

// overwrite changes the contents of a file, and keeps its inode and permissions. The modification time
// advances, although the clock of the file system may not have.
func (r *protRun) overwrite(path string, data []byte) {
	info := r.stat(path)
	r.must("overwrite", errors.Join(os.Chmod(path, 0o600), os.WriteFile(path, data, 0o600), os.Chmod(path, info.Mode()),
		os.Chtimes(path, time.Time{}, info.ModTime().Add(time.Microsecond))))
}

// replace renames a new file to path. A log may be overwritten instead.
func (r *protRun) replace(path string, data []byte) {
	if _, err := os.Stat(path); err == nil && filepath.Base(path) == "Data.fs" && r.oneIn(2) {
		r.overwrite(path, data)
		return
	}
	temp := r.home(r.tempName("file"))
	r.must("replace", errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(temp, data, 0o600), os.Rename(temp, path)))
}

// copyTree is cp -a, or rsync -a if files exist. It makes a hard link to each file for which link returns true.
func (r *protRun) copyTree(from, to string, link func(path string) bool) {
	r.walk(from, func(path string, info fs.FileInfo) {
		target := to + strings.TrimPrefix(path, from)
		switch old, err := os.Stat(target); {
		case info.IsDir():
			r.must("copy", os.MkdirAll(target, info.Mode().Perm()))
		case link != nil && link(path):
			r.must("link", os.Link(path, target))
		case err != nil || old.Size() != info.Size() || !old.ModTime().Equal(info.ModTime()):
			r.replace(target, r.read(path))
			r.must("copy", errors.Join(os.Chmod(target, info.Mode()), os.Chtimes(target, time.Time{}, info.ModTime())))
		}
	})
}

// copyVisible is cp -a pattern dir.
func (r *protRun) copyVisible(pattern, dir string) {
	for _, path := range r.glob(pattern) {
		r.copyTree(path, filepath.Join(dir, filepath.Base(path)), nil)
	}
}

// moveVisible is cp -a dir/* new, after which new takes the place of dir.
func (r *protRun) moveVisible(dir string) {
	fresh := r.tempDir("copy")
	r.copyVisible(dir+"/*", fresh)
	r.must("move", errors.Join(os.RemoveAll(dir), os.Rename(fresh, dir)))
}
