package fsynctest

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"sync"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"
)

const childVariable = "RAIDSTORAGE_FSYNC_TEST"

// Run starts the top-level test t again in a process of its own, because an interception cannot be undone. There
// it calls test. Fsyncs in that process succeed without reaching the real disk.
func Run(t *testing.T, test func(*Disk)) {
	t.Helper()
	if os.Getenv(childVariable) == t.Name() {
		d := &Disk{t: t, pinned: make(map[inode]bool)}
		intercept(t, d.sync)
		test(d)
		return
	}
	t.Parallel()
	program, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	child := exec.CommandContext(t.Context(), program, "-test.run=^"+t.Name()+"$", "-test.v", "-test.timeout=5m")
	child.Env = append(os.Environ(), childVariable+"="+t.Name())
	out, err := child.CombinedOutput()
	if err != nil || !bytes.Contains(out, []byte("--- PASS: "+t.Name()+" ")) {
		t.Fatalf("the test's process has not passed (%v):\n%s", err, out)
	}
}

// intercept calls synced in place of each fsync of this process, with a path that leads to the file. For
// the sync of a whole file system, the path is empty.
func intercept(t *testing.T, synced func(path string)) {
	listener, err := installFilter()
	if err != nil {
		t.Fatalf("intercept fsyncs with seccomp: %v", err)
	}
	stop, stopper, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	var group sync.WaitGroup
	group.Go(func() {
		defer unix.Close(listener) // later fsyncs fail instead of hanging
		defer stop.Close()
		if err := serve(listener, int(stop.Fd()), synced); err != nil {
			t.Errorf("answer an fsync: %v", err)
		}
	})
	t.Cleanup(func() {
		stopper.Close()
		group.Wait()
	})
}

// installFilter returns the descriptor from which the fsyncs of all threads can be received.
func installFilter() (listener int, _ error) {
	program := []unix.SockFilter{{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}} // loads the number of the call
	for call, action := range map[uint32]uint32{
		unix.SYS_FSYNC:     unix.SECCOMP_RET_USER_NOTIF,
		unix.SYS_FDATASYNC: unix.SECCOMP_RET_USER_NOTIF,
		unix.SYS_SYNCFS:    unix.SECCOMP_RET_USER_NOTIF,
		unix.SYS_IO_SETUP:  unix.SECCOMP_RET_ERRNO | uint32(unix.ENOSYS), // osfile.Syncer then calls fdatasync
	} {
		program = append(program,
			unix.SockFilter{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: call, Jf: 1},
			unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K, K: action})
	}
	program = append(program, unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ALLOW})

	runtime.LockOSThread() // the same thread must make both calls
	defer runtime.UnlockOSThread()
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return 0, err
	}
	const flags = unix.SECCOMP_FILTER_FLAG_NEW_LISTENER | unix.SECCOMP_FILTER_FLAG_TSYNC | unix.SECCOMP_FILTER_FLAG_TSYNC_ESRCH
	filter := unix.SockFprog{Len: uint16(len(program)), Filter: &program[0]}
	fd, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, flags, uintptr(unsafe.Pointer(&filter)))
	if errno != 0 {
		return 0, errno
	}
	return int(fd), nil
}

// request is a struct seccomp_notif of linux/seccomp.h.
type request struct {
	id     uint64
	thread uint32
	_      uint32
	call   uint32
	_      uint32
	_      uint64
	args   [6]uint64
}

// response is a struct seccomp_notif_resp that reports success.
type response struct {
	id uint64
	_  [2]uint64
}

// serve answers the calls that arrive at listener, until stop is readable.
func serve(listener, stop int, synced func(path string)) error {
	for {
		ready := []unix.PollFd{{Fd: int32(listener), Events: unix.POLLIN}, {Fd: int32(stop), Events: unix.POLLIN}}
		_, err := unix.Poll(ready, -1)
		if ready[1].Revents != 0 {
			return nil
		}
		if err == nil {
			err = answer(listener, synced)
		}
		// A signal may interrupt either side. The caller then repeats its fsync.
		if err != nil && !errors.Is(err, unix.EINTR) && !errors.Is(err, unix.ENOENT) {
			return err
		}
	}
}

func answer(listener int, synced func(path string)) error {
	var r request
	if err := ioctl(listener, unix.SECCOMP_IOCTL_NOTIF_RECV, unsafe.Pointer(&r)); err != nil {
		return err
	}
	if r.call == unix.SYS_SYNCFS {
		synced("")
	} else {
		synced(fmt.Sprintf("/proc/%d/fd/%d", r.thread, r.args[0]))
	}
	return ioctl(listener, unix.SECCOMP_IOCTL_NOTIF_SEND, unsafe.Pointer(&response{id: r.id}))
}

func ioctl(fd int, operation uintptr, argument unsafe.Pointer) error {
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), operation, uintptr(argument)); errno != 0 {
		return errno
	}
	return nil
}
