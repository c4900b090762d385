package blobstore

import (
	"context"
	"os"

	"github.com/zeoraid/raidstorage/storage"
)

// Size returns the length of a revision's blob. ok is false unless that is a regular file. Size reports no fault.
func (s *Store) Size(ctx context.Context, oid storage.OID, tid storage.TID) (size int64, ok bool) {
	info, err := onDisk(ctx, s, func() (os.FileInfo, error) { return os.Stat(s.dir.file(oid, tid)) }, nil)
	if err != nil {
		return 0, false
	}
	return info.Size(), info.Mode().IsRegular()
}
