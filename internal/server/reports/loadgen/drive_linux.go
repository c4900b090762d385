package loadgen

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"runtime"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
)

// pollTimeout is how often a thread that waits for the network checks whether to stop.
const pollTimeout = 100 * time.Millisecond

// drive runs all clients until end, and waits for outstanding replies until deadline. A few threads
// that use epoll need half the CPU time of a goroutine per client, which leaves more for the server
// under test.
func drive(ctx context.Context, clients []client, end, deadline time.Time) error {
	loops := min(len(clients), max(1, runtime.GOMAXPROCS(0)/2))
	group, ctx := errgroup.WithContext(ctx)
	for i := range loops {
		group.Go(func() error {
			part := clients[i*len(clients)/loops : (i+1)*len(clients)/loops]
			return (&loop{clients: part, end: end, deadline: deadline}).run(ctx)
		})
	}
	return group.Wait()
}

// loop drives the clients of one thread.
type loop struct {
	clients       []client
	end, deadline time.Time
	poll          int   // the epoll instance
	files         []int // the clients' descriptors
}

func (l *loop) run(ctx context.Context) (err error) {
	if l.poll, err = unix.EpollCreate1(unix.EPOLL_CLOEXEC); err != nil {
		return os.NewSyscallError("epoll_create1", err)
	}
	defer unix.Close(l.poll)
	defer func() {
		for _, fd := range l.files {
			unix.Close(fd)
		}
	}()
	for i, c := range l.clients {
		fd, err := takeFile(c.net)
		if err != nil {
			return err
		}
		l.files = append(l.files, fd)
		if err := unix.EpollCtl(l.poll, unix.EPOLL_CTL_ADD, fd, &unix.EpollEvent{Events: unix.EPOLLIN, Fd: int32(i)}); err != nil {
			return os.NewSyscallError("epoll_ctl", err)
		}
	}
	for i, c := range l.clients {
		if err := c.start(time.Now()); err != nil {
			return err
		}
		if err := l.flush(i); err != nil {
			return err
		}
	}
	return l.serve(ctx)
}

// serve runs until every client has completed its last operation.
func (l *loop) serve(ctx context.Context) error {
	events := make([]unix.EpollEvent, 128)
	for busy := len(l.clients); busy > 0; {
		n, err := unix.EpollWait(l.poll, events, int(pollTimeout.Milliseconds()))
		switch {
		case errors.Is(err, unix.EINTR):
			continue
		case err != nil:
			return os.NewSyscallError("epoll_wait", err)
		case ctx.Err() != nil:
			return ctx.Err()
		case time.Now().After(l.deadline):
			return os.ErrDeadlineExceeded
		}
		for _, event := range events[:n] {
			i := int(event.Fd)
			if err := l.read(i); err != nil {
				return err
			}
			if l.clients[i].waiting > 0 {
				continue
			}
			busy--
			if err := unix.EpollCtl(l.poll, unix.EPOLL_CTL_DEL, l.files[i], nil); err != nil {
				return os.NewSyscallError("epoll_ctl", err)
			}
		}
	}
	return nil
}

// read processes the input of client i and sends its next requests.
func (l *loop) read(i int) error {
	c := l.clients[i]
	free, err := c.freeSpace()
	if err != nil {
		return err
	}
	n, err := unix.Read(l.files[i], free)
	switch {
	case errors.Is(err, unix.EAGAIN), errors.Is(err, unix.EINTR):
		return nil // epoll will report it again
	case err != nil:
		return os.NewSyscallError("read", err)
	case n == 0:
		return io.EOF
	}
	c.to += n
	if err := c.take(l.end); err != nil {
		return err
	}
	return l.flush(i)
}

// flush sends the buffered requests of client i.
func (l *loop) flush(i int) error {
	c := l.clients[i]
	defer c.out.Reset()
	for rest := c.out.Bytes(); len(rest) > 0; {
		n, err := unix.Write(l.files[i], rest)
		if errors.Is(err, unix.EAGAIN) {
			// The socket is full: the transaction is large, or the server does not read.
			if time.Now().After(l.deadline) {
				return os.ErrDeadlineExceeded
			}
			_, err = unix.Poll([]unix.PollFd{{Fd: int32(l.files[i]), Events: unix.POLLOUT}}, int(pollTimeout.Milliseconds()))
			n = 0
		}
		if err != nil && !errors.Is(err, unix.EINTR) {
			return os.NewSyscallError("write", err)
		}
		rest = rest[max(n, 0):]
	}
	return nil
}

// takeFile takes a connection's descriptor away from the Go runtime, which would otherwise wake up
// for it too.
func takeFile(nc io.Closer) (int, error) {
	s, ok := nc.(syscall.Conn)
	if !ok {
		return 0, fmt.Errorf("%T has no file descriptor", nc)
	}
	raw, err := s.SyscallConn()
	if err != nil {
		return 0, err
	}
	var fd int
	var failed error
	err = raw.Control(func(own uintptr) { fd, failed = unix.FcntlInt(own, unix.F_DUPFD_CLOEXEC, 0) })
	if err = errors.Join(err, failed); err != nil {
		return 0, err
	}
	return fd, nc.Close()
}
