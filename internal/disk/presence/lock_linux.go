package presence

import "golang.org/x/sys/unix"

// These are open file description locks: unlike a flock, one can be tested without giving it up or excluding anyone.

func (l Lock) share(s span) { l.fcntl(unix.F_OFD_SETLK, unix.F_RDLCK, s) }

func (l Lock) unlock() { l.fcntl(unix.F_OFD_SETLK, unix.F_UNLCK, span{}) }

// findOther returns one of the other locks that overlap s.
func (l Lock) findOther(s span) (found span, held bool) {
	lock := l.fcntl(unix.F_OFD_GETLK, unix.F_WRLCK, s)
	return span{lock.Start, lock.Len}, lock.Type != unix.F_UNLCK
}

// fcntl returns the resulting lock, whose type is F_UNLCK after an error.
func (l Lock) fcntl(cmd int, kind int16, s span) unix.Flock_t {
	lock := unix.Flock_t{Type: kind, Start: s.start, Len: s.length}
	if l.f == nil || unix.FcntlFlock(l.f.Fd(), cmd, &lock) != nil {
		return unix.Flock_t{Type: unix.F_UNLCK}
	}
	return lock
}
