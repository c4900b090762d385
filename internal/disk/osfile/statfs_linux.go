package osfile

import "syscall"

// blockSize returns the unit of the block counts, which may differ from the transfer size.
func blockSize(st *syscall.Statfs_t) int64 {
	if st.Frsize > 0 {
		return int64(st.Frsize)
	}
	return int64(st.Bsize)
}
