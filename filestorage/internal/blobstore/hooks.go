package blobstore

import "os"

// Hooks lets the tests of a storage replace system calls. The store must not be in use while they are set.
type Hooks struct{ d *directory }

// Hooks returns the store's hooks.
func (s *Store) Hooks() Hooks { return Hooks{s.dir} }

// SetSync replaces the fsync of files and directories.
func (h Hooks) SetSync(sync func(*os.File) error) { h.d.syncFile = sync }

// SetBulk replaces bulkAfter and the sync of the file system.
func (h Hooks) SetBulk(after int64, syncFS func(*os.File) error) {
	h.d.bulk.after, h.d.bulk.syncFS = after, syncFS
}

// SetUnwritten allows bulk blobs on any file system, and sets how much unwritten data the machine seems to have.
func (h Hooks) SetUnwritten(bytes int64) {
	h.d.bulk.allowed = func(*os.File) (int64, bool) { return bytes, true }
}

// BulkUsers returns how many staged blobs keep the directory open.
func (h Hooks) BulkUsers() int {
	h.d.bulk.mu.Lock()
	defer h.d.bulk.mu.Unlock()
	return h.d.bulk.users
}

// Copy copies a blob file, as on a file system without hard links.
func (h Hooks) Copy(from, to string) error { return h.d.copyFile(from, to) }
