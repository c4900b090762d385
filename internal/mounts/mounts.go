// Package mounts distinguishes an empty disk from the empty directory that an unmounted disk leaves.
package mounts

import (
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage/internal/osfile"
)

// Of returns the mount point of the file system that holds dir, or "" for the root. dir need not exist.
func Of(dir string) string {
	for dir = Resolve(dir); dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if IsPoint(dir) {
			return dir
		}
	}
	return ""
}

// Missing returns one of points that leads to one of dirs and has nothing mounted, or "".
func Missing(points, dirs []string) string {
	for _, dir := range dirs {
		dir = Resolve(dir)
		for _, point := range points {
			if filepath.IsAbs(point) && strings.HasPrefix(dir+"/", Resolve(point)+"/") && !IsPoint(Resolve(point)) {
				return point
			}
		}
	}
	return ""
}

// Configured returns the mount points in /etc/fstab.
func Configured() []string { return column("/etc/fstab", 1) }

// IsPoint reports whether a file system is mounted at dir.
func IsPoint(dir string) bool {
	dir = Resolve(dir)
	here, hereErr := os.Stat(dir)
	above, aboveErr := os.Stat(filepath.Dir(dir))
	return hereErr == nil && aboveErr == nil && !osfile.SameDevice(here, above) || slices.Contains(column("/proc/self/mountinfo", 4), dir) // a bind mount keeps the device
}

// column returns a column of paths from a table of mounts, or nil if the file cannot be read.
func column(file string, index int) (paths []string) {
	text, _ := os.ReadFile(file)
	unescape := strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`)
	for line := range strings.Lines(string(text)) {
		if fields := strings.Fields(line); len(fields) > index && !strings.HasPrefix(fields[0], "#") {
			paths = append(paths, unescape.Replace(fields[index]))
		}
	}
	return paths
}

// Resolve returns the absolute path without symbolic links. Its end need not exist.
func Resolve(path string) string {
	if abs, err := filepath.Abs(path); err == nil {
		path = abs
	}
	if resolved, err := filepath.EvalSymlinks(path); err == nil {
		return resolved
	}
	if dir := filepath.Dir(path); dir != path {
		return filepath.Join(Resolve(dir), filepath.Base(path))
	}
	return path
}
