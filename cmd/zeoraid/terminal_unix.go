//go:build unix

package main

import (
	"io"
	"os"

	"golang.org/x/sys/unix"
)

// terminalWidth returns the number of columns of w, or 0 if w is not a terminal.
func terminalWidth(w io.Writer) int {
	f, ok := underlying(w).(*os.File)
	if !ok {
		return 0
	}
	size, err := unix.IoctlGetWinsize(int(f.Fd()), unix.TIOCGWINSZ)
	if err != nil {
		return 0
	}
	if size.Col == 0 { // serial lines report no size
		return 80
	}
	return int(size.Col)
}

// inForeground reports whether f is a terminal that this process can read. A background job would be stopped.
func inForeground(f *os.File) bool {
	if terminalWidth(f) == 0 {
		return false
	}
	foreground, err := unix.IoctlGetInt(int(f.Fd()), unix.TIOCGPGRP)
	if err != nil { // not the controlling terminal, so job control does not apply
		return true
	}
	own, err := unix.Getpgid(0)
	return err == nil && own == foreground
}
