package testutil

import (
	"encoding/binary"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// DirSteps runs f, and returns what it has done in dir, in order: the name of each directory that was created and of each
// file that a rename has put there, and "sync" whenever dir itself was opened. That stands for its fsync, which
// inotify does not report, so f must not list dir.
func DirSteps(t testing.TB, dir string, f func()) string {
	t.Helper()
	fd, err := unix.InotifyInit1(unix.IN_NONBLOCK | unix.IN_CLOEXEC)
	Must(t, err)
	defer unix.Close(fd)
	_, err = unix.InotifyAddWatch(fd, dir, unix.IN_OPEN|unix.IN_CREATE|unix.IN_MOVED_TO)
	Must(t, err)
	f()
	events := make([]byte, 1<<16)
	n, err := unix.Read(fd, events)
	Must(t, err)
	var steps []string
	for events = events[:n]; len(events) > 0; {
		mask, end := binary.NativeEndian.Uint32(events[4:]), unix.SizeofInotifyEvent+binary.NativeEndian.Uint32(events[12:])
		switch name := unix.ByteSliceToString(events[unix.SizeofInotifyEvent:end]); {
		case mask&unix.IN_OPEN != 0 && name == "":
			steps = append(steps, "sync")
		case mask&unix.IN_MOVED_TO != 0, mask == unix.IN_CREATE|unix.IN_ISDIR:
			steps = append(steps, name)
		}
		events = events[end:]
	}
	return strings.Join(steps, ", ")
}
