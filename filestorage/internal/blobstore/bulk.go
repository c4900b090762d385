package blobstore

import (
	"errors"
	"io/fs"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/disk/osfile"
)

// Bulk blobs.
//
// A resync, copy or restore must not fsync each blob (rule N3). Once deferred transactions have staged
// a few blobs, further ones stay in tmp, unsynced, even after their transaction has finished. The next
// round then takes these steps before it writes a status (rule G9):
//
//  1. Sync the file system, which makes their contents durable.
//  2. Rename them, so that a file under its final name is complete even after a crash.
//  3. Sync the file system again, for the names and the directories.
//
// A reader of such a blob takes the steps early; see awaitName. Where the sync of a file system would
// hide errors or wait for much unrelated data, each blob gets its own fsync instead.

const (
	// bulkAfter is the number of blobs between two flushes at which bulk work begins. Fewer, as in the
	// last step of a resync, which blocks commits, never wait for unrelated data.
	bulkAfter = 32
	// maxUnrelatedBytes is how much other unwritten data the machine may have, measured once in
	// bulkCheckInterval. More may well belong to other disks, so it is ignored for cleanFor from the start
	// of a completed sync. A trial in the background, for which no transaction waits, provides the first.
	maxUnrelatedBytes = 256 << 20
	bulkCheckInterval = 100 * time.Millisecond
	cleanFor          = 5 * time.Second
	// blobOverhead is added to the size of a blob for its inode, its directory and their seeks.
	blobOverhead = 16 << 10
)

// bulkSync decides which blobs are staged in bulk, and syncs their file system.
type bulkSync struct {
	// Tests replace these three.
	after   int64
	allowed func(dir *os.File) (unwritten int64, ok bool)
	syncFS  func(dir *os.File) error

	staged, stagedBefore atomic.Int64 // deferred blobs since the last Flush, and between the last two
	unsynced             atomic.Int64 // about the bytes of bulk blobs that were written since the last sync

	mu      sync.Mutex // guards the fields below; held across I/O, so Finish and Backlog do not take it
	users   int        // bulk blobs that are neither durable nor dropped
	dir     *os.File   // open while there are users, because only later errors are reported to it
	info    fs.FileInfo
	checked time.Time
	usable  bool
	clean   time.Time // the start of the latest completed sync
	trying  bool      // a trial is running
	retry   time.Time // when the next may start
}

// bulkBlob is a staged blob that has not been fsynced. It is a user of the bulkSync.
type bulkBlob struct {
	temp  string
	bytes int64
	// The vote sets these.
	name  Name
	final string
	sums  *sums
}

// acquire adds a user if the next deferred blob is to be staged in bulk, and then returns the blob
// directory at path. Otherwise it returns nil. owner waits for a trial.
func (b *bulkSync) acquire(path string, owner *sync.WaitGroup) (dir fs.FileInfo) {
	if max(b.staged.Add(1), b.stagedBefore.Load()) <= b.after {
		return nil
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	stale := time.Since(b.checked) >= bulkCheckInterval
	if !stale && !b.usable {
		return nil
	}
	defer b.closeIfUnusedLocked()
	var err error
	if b.dir == nil {
		if b.dir, err = os.Open(path); err == nil {
			b.info, err = b.dir.Stat()
		}
	}
	if stale && err == nil {
		unwritten, ok := b.allowed(b.dir)
		b.checked = time.Now()
		b.usable = ok && (unwritten <= maxUnrelatedBytes+b.unsynced.Load() || time.Since(b.clean) < cleanFor)
		if ok && !b.usable && !b.trying && !b.checked.Before(b.retry) {
			b.trying = true
			owner.Go(func() { b.try(path) })
		}
	}
	if err != nil || !b.usable {
		return nil
	}
	b.users++
	return b.info
}

// try syncs the file system to learn whether that is quick. It opens the directory again, so that it
// takes no error away from the users. Slow trials take at most a tenth of the time.
func (b *bulkSync) try(path string) {
	began := time.Now()
	dir, err := os.Open(path)
	if err == nil {
		err = errors.Join(b.syncFS(dir), dir.Close())
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.trying, b.checked = false, time.Time{}
	if took := time.Since(began); err == nil && took < cleanFor {
		b.clean = began
	} else {
		b.retry = began.Add(10 * max(took, cleanFor))
	}
}

// writeBack syncs the file system unless that would wait for much unrelated data. It only paces a writer
// that needs no durability, so it ignores errors. Like try, it takes none away from the users.
func (b *bulkSync) writeBack(path string) {
	dir, err := os.Open(path)
	if err != nil {
		return
	}
	defer dir.Close()
	if unwritten, ok := b.allowed(dir); ok && unwritten <= maxUnrelatedBytes {
		_ = b.syncFS(dir)
	}
}

// release removes n users.
func (b *bulkSync) release(n int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.users -= n
	b.closeIfUnusedLocked()
}

func (b *bulkSync) closeIfUnusedLocked() {
	if b.users == 0 && b.dir != nil {
		_ = b.dir.Close() // nothing was written through it
		b.dir = nil
	}
}

// close removes the users that open transactions have left. The storage is closed.
func (b *bulkSync) close() { b.release(b.users) }

// Flushed records a Flush of the storage; see bulkAfter.
func (s *Store) Flushed() { s.dir.bulk.stagedBefore.Store(s.dir.bulk.staged.Swap(0)) }

// sync makes the file system durable, and returns the blob directory. The caller is a user.
func (b *bulkSync) sync() (fs.FileInfo, error) {
	b.mu.Lock()
	dir, info := b.dir, b.info
	b.mu.Unlock()
	began, unsynced := time.Now(), b.unsynced.Load()
	err := b.syncFS(dir)
	b.unsynced.Add(-unsynced)
	b.mu.Lock()
	defer b.mu.Unlock()
	b.clean = began
	return info, err
}

// beginBulk returns the blob directory if the next blob may be staged in bulk, or else nil. The
// caller must then pass it to endBulk.
func (s *Store) beginBulk(deferred bool) fs.FileInfo {
	if !deferred || !s.dir.sync || s.enter() != nil {
		return nil
	}
	defer s.calls.Done()
	return s.dir.bulk.acquire(s.dir.path, &s.calls)
}

// endBulk returns f as a bulk blob. It returns nil if f is nil, or not on the file system of dir.
func (s *Store) endBulk(dir fs.FileInfo, f *os.File) *bulkBlob {
	if dir == nil || s.enter() != nil {
		return nil
	}
	defer s.calls.Done()
	if f != nil {
		if info, err := f.Stat(); err == nil && osfile.SameDevice(dir, info) {
			blob := &bulkBlob{temp: f.Name(), bytes: info.Size() + blobOverhead}
			s.dir.bulk.unsynced.Add(blob.bytes)
			return blob
		}
	}
	s.dir.bulk.release(1)
	return nil
}

// releaseBulk must be called for a staged blob that is dropped.
func (s *Store) releaseBulk(b *Staged) {
	if b.bulk != nil && s.enter() == nil { // otherwise Close releases it
		defer s.calls.Done()
		s.dir.bulk.release(1)
	}
}

// Finish leaves the bulk blobs of a finishing transaction to the next SyncDeferred. It waits for no I/O.
// s may be nil if there are no blobs.
func (s *Store) Finish(blobs []*Staged) {
	if len(blobs) == 0 {
		return
	}
	q := &s.dir.deferred
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, staged := range blobs {
		if b := staged.bulk; b != nil && b.final != "" { // otherwise a later change has replaced it
			if q.unnamed == nil {
				q.unnamed = make(map[string]struct{})
			}
			staged.installed, q.unnamed[b.final] = true, struct{}{}
			q.blobs = append(q.blobs, b)
			q.blobBytes.Add(b.bytes)
		}
	}
}

// Backlog returns the bytes of the bulk blobs that wait for SyncDeferred. s may be nil.
func (s *Store) Backlog() int64 {
	if s == nil {
		return 0
	}
	return s.dir.deferred.blobBytes.Load()
}

// nameBlobs takes the first two steps for bulk blobs.
func (d *directory) nameBlobs(blobs []*bulkBlob) error {
	if _, err := d.bulk.sync(); err != nil {
		return err
	}
	for _, b := range blobs {
		move := func() error { return d.move(b.temp, b.final) }
		err := move()
		if isMissing(err) { // a pack has removed the empty directory
			err = d.place(b.name.OID, true, move)
		}
		if err != nil {
			return err
		}
		d.table.record(b.name, b.sums)
		d.deferred.report()
	}
	d.table.syncDamage()
	d.deferred.mu.Lock()
	defer d.deferred.mu.Unlock()
	for _, b := range blobs {
		delete(d.deferred.unnamed, b.final)
	}
	return nil
}

// awaitName returns when the blob of a finished transaction, if there is one, is at path.
func (d *directory) awaitName(path string) error {
	d.deferred.mu.Lock()
	_, unnamed := d.deferred.unnamed[path]
	d.deferred.mu.Unlock()
	if !unnamed {
		return nil
	}
	if err := d.syncDeferred(); err != nil {
		return errors.New(err.Error()) // it must not pass for a missing blob
	}
	return nil
}
