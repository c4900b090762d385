package archive_test

import (
	"context"
	"io"
	"iter"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/storage"
)

// packedTwice commits object 1, and packs twice to the same time. Only the second pack removes the object, as
// when another database has stopped referring to it. between runs before that pack.
func (s *site) packedTwice(between func()) {
	s.commit(s.db, "first")
	s.commit(s.db, "item", "blob")
	last := s.commit(s.db, "last")
	pack := func(garbage ...storage.OID) {
		pass(time.Hour)
		s.ok(s.db.(storage.Packer).Pack(s.Context(), storage.PackOptions{Through: last, Decided: true, Garbage: garbage}))
	}
	pack()
	between()
	pack(1)
}

func (s *site) hasItem(target archive.Target) bool {
	s.Helper()
	db, err := s.restore(target)
	s.ok(err)
	_, err = db.LoadBefore(s.Context(), 1, storage.MaxTID)
	return err == nil
}

func TestBaseFromBeforeAPackIsFoundInAnOldTimeline(t *testing.T) {
	withSite(t, func(s *site) {
		_, stop := s.run()
		s.packedTwice(func() {})
		kept, err := s.db.LastTID(s.Context())
		s.ok(err)
		restored := s.clone(kept)
		s.commit(s.db, "discarded")
		pass(time.Hour)
		s.ok(stop())
		s.commit(restored, "new timeline")
		s.ok(s.sync(restored, "site"))
		if s.hasItem(archive.Target{At: kept}) || !s.hasItem(archive.Target{At: kept, BaseBefore: kept}) {
			s.Errorf("wrong choice among %+v", s.timelines())
		}
	})
}

// repairable lacks all blobs until it is repaired.
type repairable struct {
	storage.Storage
	repaired atomic.Bool
}

func (r *repairable) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	if r.repaired.Load() {
		return r.Storage.Iterate(ctx, from, through)
	}
	return (&bloblessLog{Storage: r.Storage}).Iterate(ctx, from, through)
}

func (r *repairable) OpenBlob(ctx context.Context, oid storage.OID, tid storage.TID) (io.ReadCloser, error) {
	if r.repaired.Load() {
		return r.Storage.(storage.BlobLoader).OpenBlob(ctx, oid, tid)
	}
	return nil, &storage.NotFoundError{OID: oid}
}
