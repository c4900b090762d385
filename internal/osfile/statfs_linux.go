package osfile

import "syscall"

// blockSize is what blocks are counted in: some file systems have another size for transfers.
func blockSize(st *syscall.Statfs_t) int64 {
	if st.Frsize > 0 {
		return int64(st.Frsize)
	}
	return int64(st.Bsize)
}
