package osfile

import (
	"errors"
	"syscall"
)

// IgnoreKeptOpen returns nil if the removal of a tree has failed because a file in it is open, and otherwise err.
// NFS and FUSE keep such a file under a hidden name until it is closed. Meanwhile its directory is not empty,
// and NFS refuses to remove the hidden name.
func IgnoreKeptOpen(err error) error {
	if errors.Is(err, syscall.ENOTEMPTY) || errors.Is(err, syscall.EBUSY) {
		return nil
	}
	return err
}
