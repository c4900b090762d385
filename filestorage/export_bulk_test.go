package filestorage

import "os"

// SetBulkSync makes the storage stage deferred blobs in bulk, on any file system, once there are more
// than after of them. syncFS syncs the file system. The storage must not be in use.
func SetBulkSync(s *Storage, after int64, syncFS func(*os.File) error) {
	b := &s.blobs.bulk
	b.after, b.allowed, b.syncFS = after, func(*os.File) (int64, bool) { return 0, true }, syncFS
}

// SetMuchUnwritten makes the storage believe that the machine has much unwritten data.
func SetMuchUnwritten(s *Storage) {
	s.blobs.bulk.allowed = func(*os.File) (int64, bool) { return 1 << 40, true }
}

// BulkUsers returns how many staged blobs keep the blob directory open.
func BulkUsers(s *Storage) int {
	s.blobs.bulk.mu.Lock()
	defer s.blobs.bulk.mu.Unlock()
	return s.blobs.bulk.users
}
