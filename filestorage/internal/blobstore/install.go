package blobstore

import (
	"context"
	"os"
	"path/filepath"

	"github.com/zeoraid/raidstorage/internal/base/deadline"
	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/storage"
)

// Install gives a staged blob its final name, which is durable unless deferred is set. A bulk blob is renamed
// later. placed reports, even with an error, that an abort must pass name to RemoveAborted. The caller holds
// the commit lock.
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
	blob.installed, err = s.install(ctx, name, blob.sums, deferred, func(final string) error { return s.dir.move(blob.temp, final) })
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
	} else if err := d.syncDir(filepath.Dir(final)); err != nil {
		err = s.opts.IOError("vote: move blob into place", err)
		if !osfile.IsFull(err) && !readers.IsLocal(err) { // a later fsync could falsely report success
			s.opts.Fail("blob fsync failed", err)
		}
		return true, err
	}
	d.table.record(name, sum)
	d.table.syncDamage()
	return true, nil
}
