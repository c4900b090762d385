package filestorage

import (
	"path/filepath"
	"sync"

	"golang.org/x/sync/errgroup"
)

// deferredDirs holds the blob directories that deferred transactions have changed without an fsync.
// Every group commit round syncs them before it writes a status (rule G9), so a copy or resync does
// not wait for the disk twice for each blob.
type deferredDirs struct {
	mu    sync.Mutex // guards paths
	paths map[string]struct{}

	syncing sync.Mutex // held during a sync, so that no caller returns before it is complete; guards err
	err     error      // permanent, because a second fsync could falsely report success
}

// syncLater leaves the fsync of the directory at path to the next syncDeferred.
func (d *blobDir) syncLater(path string) {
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
func (d *blobDir) syncParentsLater(dir string) {
	for dir != "." {
		dir = filepath.Dir(dir)
		d.syncLater(filepath.Join(d.path, dir))
	}
}

// syncDeferred fsyncs the directories that were passed to syncLater. d may be nil.
func (d *blobDir) syncDeferred() error {
	if d == nil {
		return nil
	}
	d.deferred.syncing.Lock()
	defer d.deferred.syncing.Unlock()
	d.deferred.mu.Lock()
	paths := d.deferred.paths
	d.deferred.paths = nil
	d.deferred.mu.Unlock()
	if len(paths) == 0 || d.deferred.err != nil {
		return d.deferred.err
	}
	var group errgroup.Group
	group.SetLimit(maxBackgroundSyncs)
	for path := range paths {
		group.Go(func() error { return ignoreMissing(d.syncDir(path)) }) // a pack removes empty directories
	}
	d.deferred.err = group.Wait()
	return d.deferred.err
}
