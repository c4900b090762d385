package osfile

import (
	"errors"
	"os"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Datasync makes the file's data and length durable, but not its timestamps, so that overwriting a
// status byte needs no journal commit in the file system.
func Datasync(f *os.File) error {
	for {
		err := syscall.Fdatasync(int(f.Fd()))
		if !errors.Is(err, syscall.EINTR) {
			return os.NewSyscallError("fdatasync", err)
		}
	}
}

// WriteOut writes n bytes at off from the page cache to the disk. That does not make them durable.
// The next fsync of f does not repeat its error.
func WriteOut(f *os.File, off, n int64) error {
	err := unix.SyncFileRange(int(f.Fd()), off, n, unix.SYNC_FILE_RANGE_WRITE|unix.SYNC_FILE_RANGE_WAIT_AFTER)
	if err == unix.ENOSYS || err == unix.EPERM || err == unix.EOPNOTSUPP || err == unix.EINTR {
		return Datasync(f)
	}
	return os.NewSyscallError("sync_file_range", err)
}

// IgnoreUnsupportedSync drops the error of a file system that cannot fsync directories.
func IgnoreUnsupportedSync(err error) error {
	if errors.Is(err, syscall.EINVAL) {
		return nil
	}
	return err
}

// Syncer performs Datasync without blocking a thread. A thread in fdatasync holds on to a Go
// processor for a while, so on a machine with two processors, syncing two files stalls all other
// work.
//
// Syncer uses Linux AIO (io_submit), because many containers forbid io_uring. It falls back to
// Datasync if the kernel or file system lacks support. The zero value is ready to use. It is not
// safe for concurrent use.
type Syncer struct {
	tried   bool     // whether open was called
	queue   uintptr  // AIO context for one request; 0 if there is none
	event   *os.File // eventfd that becomes readable when the request completes
	eventFD uint32   // descriptor of event
}

// iocb is a struct iocb of linux/aio_abi.h.
type iocb struct {
	_       uint64
	_       [2]uint32
	opcode  uint16
	_       int16
	fd      uint32
	_       [3]uint64
	_       uint64
	flags   uint32
	eventFD uint32
}

// ioEvent is a struct io_event.
type ioEvent struct {
	_      [2]uint64
	result int64
	_      int64
}

const (
	ioFdatasync   = 3 // IOCB_CMD_FDSYNC
	ioFlagEventFD = 1 // IOCB_FLAG_RESFD
)

// Sync makes the data and length of f durable.
func (s *Syncer) Sync(f *os.File) error {
	if !s.tried {
		s.tried = true
		s.open()
	}
	if s.queue == 0 {
		return Datasync(f)
	}
	call := &iocb{opcode: ioFdatasync, fd: uint32(f.Fd()), flags: ioFlagEventFD, eventFD: s.eventFD}
	if n, _, _ := unix.Syscall(unix.SYS_IO_SUBMIT, s.queue, 1, uintptr(unsafe.Pointer(&call))); n != 1 {
		s.Close() // the file system does not support it
		return Datasync(f)
	}
	return os.NewSyscallError("fdatasync", s.wait())
}

// wait waits for the submitted request and returns its result.
func (s *Syncer) wait() error {
	var count [8]byte
	if _, err := s.event.Read(count[:]); err != nil {
		return err
	}
	for {
		var event ioEvent
		n, _, errno := unix.Syscall6(unix.SYS_IO_GETEVENTS, s.queue, 1, 1, uintptr(unsafe.Pointer(&event)), 0, 0)
		switch {
		case n == 1 && event.result == 0:
			return nil
		case n == 1:
			return syscall.Errno(-event.result)
		case errno != unix.EINTR:
			return errno
		}
	}
}

func (s *Syncer) open() {
	fd, err := unix.Eventfd(0, unix.EFD_NONBLOCK|unix.EFD_CLOEXEC)
	if err != nil {
		return
	}
	s.event, s.eventFD = os.NewFile(uintptr(fd), "eventfd"), uint32(fd)
	if _, _, errno := unix.Syscall(unix.SYS_IO_SETUP, 1, uintptr(unsafe.Pointer(&s.queue)), 0); errno != 0 {
		s.queue = 0
		s.event.Close()
	}
}

// Close releases the AIO context, which takes the kernel a few milliseconds.
func (s *Syncer) Close() {
	if s.queue == 0 {
		return
	}
	_, _, _ = unix.Syscall(unix.SYS_IO_DESTROY, s.queue, 0, 0) // no request is pending
	s.queue = 0
	s.event.Close()
}
