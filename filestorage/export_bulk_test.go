package filestorage

import (
	"context"
	"os"

	"github.com/zeoraid/raidstorage/filestorage/internal/blobstore"
	"github.com/zeoraid/raidstorage/storage"
)

// SetBulkSync makes the storage stage deferred blobs in bulk, on any file system, once there are more
// than after of them. syncFS syncs the file system. The storage must not be in use.
func SetBulkSync(s *Storage, after int64, syncFS func(*os.File) error) {
	s.blobs.Hooks().SetBulk(after, syncFS)
	s.blobs.Hooks().SetUnwritten(0)
}

// SetMuchUnwritten makes the storage believe that the machine has much unwritten data.
func SetMuchUnwritten(s *Storage) { s.blobs.Hooks().SetUnwritten(1 << 40) }

// BulkUsers returns how many staged blobs keep the blob directory open.
func BulkUsers(s *Storage) int { return s.blobs.Hooks().BulkUsers() }

// SetBlobSync replaces the fsync of blob files and directories. The storage must not be in use.
func SetBlobSync(s *Storage, sync func(*os.File) error) { s.blobs.Hooks().SetSync(sync) }

// CopyBlob copies a blob file, as on a file system without hard links.
func CopyBlob(s *Storage, from, to string) error { return s.blobs.Hooks().Copy(from, to) }

// AdoptBlob records the checksums of a blob that has none.
func AdoptBlob(ctx context.Context, s *Storage, oid storage.OID, tid storage.TID) (int64, error) {
	_, n, err := s.blobs.Adopt(ctx, []blobstore.Name{{OID: oid, TID: tid}}, 1, false)
	return n, err
}
