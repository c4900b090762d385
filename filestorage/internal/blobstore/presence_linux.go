package blobstore

import (
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// presence is a shared lock on the id of a directory, by which its writers notice each other (rule K10). It is an
// open file description lock: unlike a flock, that can be tested without giving it up or excluding anyone.
type presence struct{ f *os.File }

// announce takes the lock, if the file system allows it.
func (p *presence) announce(dir string) {
	p.f, _ = os.Open(filepath.Join(dir, blobIDFile))
	p.fcntl(unix.F_OFD_SETLK, unix.F_RDLCK)
}

func (p *presence) seesOthers() bool { return p.fcntl(unix.F_OFD_GETLK, unix.F_WRLCK) != unix.F_UNLCK }

func (p *presence) withdraw() {
	p.fcntl(unix.F_OFD_SETLK, unix.F_UNLCK) // a forked child may still have the descriptor
	_ = p.f.Close()                         // it was not written, and may be nil
}

// fcntl returns the resulting type of lock, which is F_UNLCK after an error.
func (p *presence) fcntl(cmd int, kind int16) int16 {
	lock := unix.Flock_t{Type: kind}
	if p.f == nil || unix.FcntlFlock(p.f.Fd(), cmd, &lock) != nil {
		return unix.F_UNLCK
	}
	return lock.Type
}
