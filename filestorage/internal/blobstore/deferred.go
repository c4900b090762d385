package blobstore

import (
	"context"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
)

// deferredDirs holds the blob directories that deferred transactions have changed without an fsync, and
// their bulk blobs (bulk.go). Every group commit round syncs them before it writes a status (rule
// G9).
type deferredDirs struct {
	mu        sync.Mutex // guards the fields below; never held across I/O
	paths     map[string]struct{}
	blobs     []*bulkBlob
	blobBytes atomic.Int64        // of blobs; may be read without mu
	unnamed   map[string]struct{} // the final paths of blobs, and of those that are being synced

	syncing sync.Mutex // held during a sync, so that no caller returns before it is complete; guards err
	err     error      // permanent, because a second fsync could falsely report success

	waiting sync.Map // the *deadline.Progress of each caller of FollowDeferred
}

// FollowDeferred makes each step of SyncDeferred progress of ctx, until stop is called. It is for a caller that waits
// for deferred transactions, which another goroutine may be syncing. s may be nil.
func (s *Store) FollowDeferred(ctx context.Context) (stop func()) {
	if s == nil {
		return func() {}
	}
	key := &ctx // unique, whereas calls may share a Progress
	s.dir.deferred.waiting.Store(key, deadline.ProgressOf(ctx))
	return func() { s.dir.deferred.waiting.Delete(key) }
}

// report passes a step on to the callers of FollowDeferred.
func (q *deferredDirs) report() {
	for _, progress := range q.waiting.Range {
		progress.(*deadline.Progress).Report(0)
	}
}

// syncLater leaves the fsync of the directory at path to the next syncDeferred.
func (d *directory) syncLater(path string) {
	if !d.sync {
		return
	}
	d.deferred.mu.Lock()
	defer d.deferred.mu.Unlock()
	if d.deferred.paths == nil {
		d.deferred.paths = make(map[string]struct{})
	}
	d.deferred.paths[path] = struct{}{}
}

// syncParentsLater calls syncLater for each parent of dir, which is relative to the blob directory.
// It includes those that already existed, because a killed process may have left them unsynced.
func (d *directory) syncParentsLater(dir string) {
	for dir != "." {
		dir = filepath.Dir(dir)
		d.syncLater(filepath.Join(d.path, dir))
	}
}

// SyncDeferred makes the blobs of all finished transactions durable. It must precede the write of their
// statuses (rule G9). An error is permanent. s may be nil.
func (s *Store) SyncDeferred() error {
	if s == nil {
		return nil
	}
	return s.dir.syncDeferred()
}

// syncDeferred makes the bulk blobs of finished transactions durable, and the directories that were
// passed to syncLater.
func (d *directory) syncDeferred() error {
	q := &d.deferred
	q.syncing.Lock()
	defer q.syncing.Unlock()
	q.mu.Lock()
	blobs := q.blobs
	q.blobs = nil
	q.blobBytes.Store(0)
	q.mu.Unlock()
	if len(blobs) > 0 {
		defer d.bulk.release(len(blobs))
		if q.err == nil {
			q.err = d.nameBlobs(blobs)
		}
	}
	q.mu.Lock()
	paths := q.paths
	q.paths = nil
	q.mu.Unlock()
	var synced fs.FileInfo // a directory whose whole file system is durable
	if len(blobs) > 0 && q.err == nil {
		synced, q.err = d.bulk.sync()
	}
	if len(paths) == 0 || q.err != nil {
		return q.err
	}
	var group errgroup.Group
	group.SetLimit(maxConcurrentSyncs)
	for path := range paths {
		if synced != nil {
			if info, err := os.Stat(path); err == nil && osfile.SameDevice(synced, info) {
				continue
			}
		}
		group.Go(func() error {
			defer q.report()
			return ignoreMissing(d.syncDir(path)) // a pack removes empty directories
		})
	}
	q.err = group.Wait()
	return q.err
}
