package blobstore

import (
	"cmp"
	"context"
	"os"
	"path/filepath"
	"sync/atomic"

	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/storage"
)

// Install gives a staged blob its final name, or leaves that to SyncDeferred for a bulk blob. Unless deferred is set,
// the caller must pass name to SyncInstalled. placed reports that an abort must pass it to RemoveAborted. The caller
// holds the commit lock.
func (s *Store) Install(ctx context.Context, blob *Staged, name Name, deferred bool) (placed bool, err error) {
	if blob.bulk != nil {
		blob.bulk.name, blob.bulk.sums, blob.bulk.final = name, blob.sums, s.dir.file(name.OID, name.TID)
		s.orphans.add(name.OID)
		return false, nil
	}
	if blob.synced != nil { // a file under its final name is always complete, even after a crash
		if err := <-blob.synced; err != nil {
			return false, err
		}
	}
	put := func(final string) error { return s.dir.move(blob.temp, final) }
	if blob.taken != nil {
		put = func(final string) error { return blob.taken.linkAs(ctx, name.OID, final) }
	}
	blob.installed, err = s.install(ctx, name, blob.sums, deferred, put)
	if blob.installed && blob.taken != nil {
		blob.taken.leave()
	}
	return blob.installed, err
}

// InstallEarlier is Install for an undo, which reuses the blob of an earlier revision of the object.
func (s *Store) InstallEarlier(ctx context.Context, earlier storage.TID, name Name, deferred bool) (placed bool, err error) {
	// A backup has the blob only under its earlier name. If the repair fails, the inherited sums still show the damage.
	passed, _ := s.verify(ctx, Name{name.OID, earlier})
	sum := s.dir.table.recorded(Name{name.OID, earlier})
	if passed && sum != nil {
		sum.damaged = nil // an operator has put the intact file back
	}
	from := s.dir.file(name.OID, earlier)
	return s.install(ctx, name, sum, deferred, func(final string) error { return s.dir.link(from, final) })
}

func (s *Store) install(ctx context.Context, name Name, sum *sums, deferred bool, put func(final string) error) (placed bool, _ error) {
	d, final := s.dir, s.dir.file(name.OID, name.TID)
	s.orphans.add(name.OID)
	if err := d.place(name.OID, deferred, func() error { err := put(final); placed = err == nil; return err }); err != nil {
		if placed { // only its directory could not be synced, and the vote fails
			_ = os.Remove(final)
		}
		return false, s.opts.IOError("vote: move blob into place", err)
	}
	deadline.Report(ctx)
	if deferred {
		d.syncLater(filepath.Dir(final))
	}
	d.table.record(name, sum)
	d.table.syncDamage()
	return true, nil
}

// SyncInstalled makes the names of a transaction's installed blobs durable, with concurrent fsyncs. It must precede
// the write of the transaction (rule G9). The caller holds the commit lock.
func (s *Store) SyncInstalled(ctx context.Context, names []Name) error {
	var fatal atomic.Pointer[error] // a harmless failure of another fsync must not hide it
	failures := newHelpers(maxConcurrentSyncs).run(ctx, len(names), func(i int) error {
		err := s.dir.syncDir(filepath.Dir(s.dir.file(names[i].OID, names[i].TID)))
		if err == nil {
			return nil
		}
		err = s.opts.IOError("vote: move blob into place", err)
		if !osfile.IsFull(err) && !readers.IsLocal(err) { // a later fsync could falsely report success
			fatal.Store(&err)
		}
		return err
	})
	if err := fatal.Load(); err != nil {
		s.opts.Fail("blob fsync failed", *err)
		return *err
	}
	return cmp.Or(failures...)
}
