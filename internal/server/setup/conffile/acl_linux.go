package conffile

import (
	"os"

	"golang.org/x/sys/unix"
)

// copyACL gives out the access control list of the file at path, if that has one.
func copyACL(out *os.File, path string) error {
	const name, maxSize = "system.posix_acl_access", 1 << 16
	list := make([]byte, maxSize)
	n, err := unix.Getxattr(path, name, list)
	if err == unix.ENODATA || err == unix.ENOTSUP {
		return nil
	}
	if err == nil {
		err = unix.Fsetxattr(int(out.Fd()), name, list[:n], 0)
	}
	return os.NewSyscallError("copy the access control list", err)
}
