package main

import (
	"errors"
	"fmt"
	"os"
	"os/signal"
	"runtime"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// orphanTimeout is how long the children of a failed server may outlive it.
const orphanTimeout = 5 * time.Second

// supervise runs a program, passes signals on to it, and returns its exit status as a shell reports it.
//
// A container ends with its first process. If that were the server, a crash would kill the watchdog
// before it has released the leader lock, and the failover would wait for the lease.
func supervise(program string, args []string) (status int, err error) {
	// The watchdog must become a child of this process even if an init program comes first.
	if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
		fmt.Fprintln(stderr(), "start: cannot wait for the watchdog:", err)
	}
	signals, exits := make(chan os.Signal, 8), make(chan os.Signal, 1)
	signal.Notify(signals, unix.SIGTERM, unix.SIGINT, unix.SIGHUP, unix.SIGQUIT, unix.SIGABRT, unix.SIGUSR1, unix.SIGUSR2)
	signal.Notify(exits, unix.SIGCHLD)
	runtime.LockOSThread() // Pdeathsig refers to the thread
	server, err := syscall.ForkExec(program, args, &syscall.ProcAttr{Env: os.Environ(), Files: []uintptr{0, 1, 2}, Sys: childAttributes()})
	if err != nil {
		return 0, fmt.Errorf("run %s: %w", program, err)
	}
	var orphansLate <-chan time.Time // nil while the server runs
	for {
		select {
		case s := <-signals:
			if orphansLate == nil {
				_ = unix.Kill(server, s.(syscall.Signal)) // it may just have exited
			}
		case <-orphansLate:
			return status, nil
		case <-exits:
			ended, childless := reap(server)
			if ended != nil {
				status, orphansLate = exitStatus(*ended), time.After(orphanTimeout)
			}
			if childless || ended != nil && status == 0 {
				return status, nil
			}
		}
	}
}

// childAttributes gives the server a process group of its own, and the terminal if there is one. It would
// otherwise get Ctrl-C twice, and a second signal ends it without a shutdown.
func childAttributes() *syscall.SysProcAttr {
	foreground, err := unix.IoctlGetUint32(0, unix.TIOCGPGRP)
	return &syscall.SysProcAttr{Setpgid: true, Foreground: err == nil && int(foreground) == unix.Getpgrp(), Pdeathsig: unix.SIGKILL}
}

// reap collects the children that have exited. ended is nil unless the server is among them.
func reap(server int) (ended *unix.WaitStatus, childless bool) {
	for {
		var status unix.WaitStatus
		switch pid, err := unix.Wait4(-1, &status, unix.WNOHANG, nil); {
		case errors.Is(err, unix.EINTR):
		case pid <= 0:
			return ended, err != nil
		case pid == server:
			ended = &status
		}
	}
}

func exitStatus(s unix.WaitStatus) int {
	if s.Signaled() {
		return 128 + int(s.Signal())
	}
	return s.ExitStatus()
}
