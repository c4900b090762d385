package serverid

import (
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage/internal/disk/osfile"
)

// resolved returns id with absolute paths, if the working directory of its site can be found.
func (id Identity) resolved(server Identity) Identity {
	base := id.workingDir(server)
	resolve := func(path string) string {
		if path == "" || filepath.IsAbs(path) {
			return path
		}
		return filepath.Join(base, path)
	}
	written := id.Storages
	id.Storages = nil
	for _, s := range written {
		v := Storage{StateDir: resolve(s.StateDir), Servers: s.Servers}
		for _, path := range s.Files {
			v.Files = append(v.Files, resolve(path))
		}
		id.Add(v)
	}
	return id
}

// workingDir returns the directory to which the file's relative paths refer, or "" if it may be the server's.
// The place of the file counts first, because the operator may be in the directory of another site.
func (id Identity) workingDir(server Identity) string {
	var relative []string
	for _, s := range id.Storages {
		relative = append(append(relative, s.Files...), s.StateDir)
	}
	if relative = slices.DeleteFunc(relative, func(path string) bool { return path == "" || filepath.IsAbs(path) }); len(relative) == 0 {
		return ""
	}
	home := filepath.Dir(id.File)
	current, _ := os.Getwd()
	candidates, fallback := []string{home, filepath.Dir(home)}, home
	switch {
	case server.File == "" || id.isRemote(server):
		candidates, fallback = append(candidates, current), ""
	case sameEntry(id.File, server.File):
		candidates, fallback = []string{current}, ""
	case samePath(id.File, server.File): // a link to it
		fallback = ""
	case samePath(home, filepath.Dir(server.File)):
		candidates = slices.Insert(candidates, 0, current)
	}
	for _, dir := range candidates {
		if slices.ContainsFunc(relative, func(path string) bool { return osfile.TargetExists(filepath.Join(dir, path)) }) {
			return dir
		}
	}
	return fallback
}

// samePath reports whether path can mean the absolute path served.
func samePath(path, served string) bool {
	if !filepath.IsAbs(path) {
		return path != "" && strings.HasSuffix(served, filepath.Join("/", path))
	}
	return path == served || sameEntry(osfile.RealPath(path), osfile.RealPath(served))
}

// sameEntry reports whether a and b are the same name in the same directory. A hard link may belong to a copy.
func sameEntry(a, b string) bool {
	if a == b || filepath.Base(a) != filepath.Base(b) {
		return a == b
	}
	first, err := os.Stat(filepath.Dir(a))
	second, otherErr := os.Stat(filepath.Dir(b))
	return err == nil && otherErr == nil && os.SameFile(first, second)
}
