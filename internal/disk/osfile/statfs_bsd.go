//go:build darwin || freebsd

package osfile

import "syscall"

func blockSize(st *syscall.Statfs_t) int64 { return int64(st.Bsize) }
