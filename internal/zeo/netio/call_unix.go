//go:build unix && (!linux || race)

package netio

import "syscall"

const supported = true

func write(fd uintptr, b []byte) (int, error) { return syscall.Write(int(fd), b) }

func read(fd uintptr, b []byte) (int, error) { return syscall.Read(int(fd), b) }
