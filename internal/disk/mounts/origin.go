package mounts

import (
	"cmp"
	"path/filepath"
	"strings"
)

// Origin describes where a directory is stored. It names no device, because device numbers change
// with a reboot, and a disk may be replaced.
type Origin struct {
	Dir   string `json:"dir"`             // absolute, without symbolic links
	Point string `json:"point,omitempty"` // the mount point, as returned by [Of]
	Inner string `json:"inner"`           // the path of Dir within its file system
}

// OriginOf returns the origin of dir, which need not exist.
func OriginOf(dir string) Origin {
	var points []string
	roots := make(map[string]string)
	for fields := range rows("/proc/self/mountinfo") {
		if len(fields) > 4 {
			points = append(points, fields[4])
			roots[fields[4]] = fields[3] // the last of several mounts hides the others
		}
	}
	o := Origin{Dir: Resolve(dir)}
	o.Point = pointOf(o.Dir, points)
	root := cmp.Or(roots[filepath.Join("/", o.Point)], "/")
	o.Inner = filepath.Join(root, strings.TrimPrefix(o.Dir, o.Point))
	return o
}

// Unmounted reports whether o is the directory that was hidden below the mount point of former.
//
// In a container, the volume is mounted even if the disk behind it is not, and only the inner path
// shows that: it gains the disk's mount point as a prefix. Conversely, a directory that systemd has
// mounted onto itself keeps its inner path when the mount ends.
func (o Origin) Unmounted(former Origin) bool {
	if o.Dir != former.Dir || o.Inner == former.Inner || former.Point == "" {
		return false
	}
	return len(o.Point) < len(former.Point) || o.Point == former.Point && strings.HasSuffix(o.Inner, strings.TrimSuffix(former.Inner, "/"))
}
