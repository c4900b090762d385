//go:build unix

package netio

import "syscall"

// classify tells whether an error says that the system takes or has no more now, or that
// the call is to be made again.
func classify(err error) (none, again bool) {
	return err == syscall.EAGAIN, err == syscall.EINTR
}
