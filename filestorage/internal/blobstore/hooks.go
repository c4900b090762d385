package blobstore

import "os"

// Hooks lets the tests of a storage replace system calls. The store must not be in use while they are set.
type Hooks struct{ s *Store }

// Hooks returns the store's hooks.
func (s *Store) Hooks() Hooks { return Hooks{s} }

// SetSync replaces the fsync of files and directories.
func (h Hooks) SetSync(sync func(*os.File) error) { h.s.dir.syncFile = sync }

// SetBulk replaces bulkAfter and the sync of the file system.
func (h Hooks) SetBulk(after int64, syncFS func(*os.File) error) {
	h.s.dir.bulk.after, h.s.dir.bulk.syncFS = after, syncFS
}

// SetUnwritten allows bulk blobs on any file system, and sets how much unwritten data the machine seems to have.
func (h Hooks) SetUnwritten(bytes int64) {
	h.s.dir.bulk.allowed = func(*os.File) (int64, bool) { return bytes, true }
}

// BulkUsers returns how many staged blobs keep the directory open.
func (h Hooks) BulkUsers() int {
	h.s.dir.bulk.mu.Lock()
	defer h.s.dir.bulk.mu.Unlock()
	return h.s.dir.bulk.users
}

// Copy copies a blob file, as on a file system without hard links.
func (h Hooks) Copy(from, to string) error { return h.s.dir.copyFile(from, to) }

// SetReadAt replaces the system call of checked and direct reads.
func (h Hooks) SetReadAt(readAt func(*os.File, []byte, int64) (int, error)) { h.s.readAt = readAt }
