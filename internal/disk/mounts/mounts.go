// Package mounts distinguishes an empty disk from the empty directory that an unmounted disk leaves.
package mounts

import (
	"iter"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage/internal/disk/osfile"
)

// Of returns the mount point of the file system that holds dir, or "" for the root. dir need not exist.
func Of(dir string) string { return pointOf(Resolve(dir), listed()) }

// pointOf is like [Of] for a resolved path, and the result of listed.
func pointOf(dir string, points []string) string {
	for ; dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if isPoint(dir, points) {
			return dir
		}
	}
	return ""
}

// Missing returns one of points that leads to one of dirs and has nothing mounted, or "". It accesses
// no share that dirs do not use, because its server may be down.
func Missing(points, dirs []string) string {
	for _, dir := range dirs {
		resolved := Resolve(dir)
		unused := slices.DeleteFunc(shares(), func(share string) bool {
			return share == "/" || leadsTo(share, dir) || leadsTo(share, resolved)
		})
		for _, point := range points {
			if target, ok := resolveOutside(point, unused); ok && leadsTo(target, resolved) && !IsPoint(target) {
				return point
			}
		}
	}
	return ""
}

func leadsTo(point, dir string) bool { return strings.HasPrefix(dir+"/", point+"/") }

// shares returns the mount points of the file systems that depend on a server or a daemon.
func shares() (points []string) {
	for fields := range rows("/proc/self/mounts") {
		if len(fields) > 2 && !isLocal(fields[0], fields[2]) {
			points = append(points, fields[1])
		}
	}
	return points
}

func isLocal(source, kind string) bool {
	onDevice := strings.HasPrefix(source, "/dev/") && !strings.HasPrefix(kind, "fuse")
	return onDevice || slices.Contains([]string{"tmpfs", "overlay", "zfs"}, kind)
}

// resolveOutside is like [Resolve], but fails instead of accessing one of the avoided mount points. It also
// fails for a relative path, such as the "none" of swap space.
func resolveOutside(path string, avoided []string) (resolved string, ok bool) {
	const maxLinks = 40 // as in Linux
	if !filepath.IsAbs(path) {
		return "", false
	}
	resolved = "/"
	for links := 0; path != ""; {
		var name string
		name, path, _ = strings.Cut(path, "/")
		next := filepath.Join(resolved, name)
		if links > maxLinks || slices.Contains(avoided, next) {
			return "", false
		}
		target, err := os.Readlink(next)
		if err != nil { // it is missing, or no link
			resolved = next
			continue
		}
		if filepath.IsAbs(target) {
			resolved = "/"
		}
		path = target + "/" + path
		links++
	}
	return resolved, true
}

// Configured returns the mount points in /etc/fstab.
func Configured() []string { return column("/etc/fstab", 1) }

// IsPoint reports whether a file system is mounted at dir.
func IsPoint(dir string) bool { return isPoint(Resolve(dir), listed()) }

// isPoint is like [IsPoint] for a resolved path, and the result of listed.
func isPoint(dir string, points []string) bool {
	here, hereErr := os.Stat(dir)
	above, aboveErr := os.Stat(filepath.Dir(dir))
	hasOwnDevice := hereErr == nil && aboveErr == nil && !osfile.SameDevice(here, above)
	return hasOwnDevice || slices.Contains(points, dir) // a bind mount keeps the device
}

// IsListed reports whether Linux lists path as a mount point. Unlike [IsPoint], it suits a file, whose
// device may differ from that of its directory on an overlay file system.
func IsListed(path string) bool { return slices.Contains(listed(), Resolve(path)) }

// listed returns the mount points that Linux lists.
func listed() []string { return column("/proc/self/mountinfo", 4) }

// column returns a column of paths from a table of mounts.
func column(file string, index int) (paths []string) {
	for fields := range rows(file) {
		if len(fields) > index {
			paths = append(paths, fields[index])
		}
	}
	return paths
}

// rows yields the fields of each line in a table of mounts, or nothing if the file cannot be read.
func rows(file string) iter.Seq[[]string] {
	text, _ := os.ReadFile(file)
	unescape := strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`)
	return func(yield func([]string) bool) {
		for line := range strings.Lines(string(text)) {
			fields := strings.Fields(line)
			for i, field := range fields {
				if strings.Contains(field, `\`) { // Replace copies even a field without an escape
					fields[i] = unescape.Replace(field)
				}
			}
			if len(fields) > 0 && !strings.HasPrefix(fields[0], "#") && !yield(fields) {
				return
			}
		}
	}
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
