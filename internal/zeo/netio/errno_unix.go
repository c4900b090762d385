//go:build unix

package netio

import "syscall"

// classify reports whether err means that the call would block, or that it was interrupted and must
// be repeated.
func classify(err error) (none, again bool) {
	return err == syscall.EAGAIN, err == syscall.EINTR
}
