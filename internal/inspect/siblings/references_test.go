package siblings_test

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/zeoraid/raidstorage/internal/inspect/objgraph"
	"github.com/zeoraid/raidstorage/internal/inspect/siblings"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// referrer is a database whose objects 1 and 2 refer to object 7 of its sibling, other.
type referrer struct {
	own     storage.Storage
	other   *storagetest.FaultyStorage
	through storage.TID
	links   *objgraph.Links
	others  objgraph.Others
}

func newReferrer(t *testing.T) *referrer {
	const toSeven = "\x80\x03cm\nC\n.\x80\x03](U\x01nU\x05otherC\x08\x00\x00\x00\x00\x00\x00\x00\x07\x86eQ."
	r, set := &referrer{own: memstorage.New("own"), other: storagetest.Faulty(memstorage.New("other")), links: objgraph.NewLinksAcross()}, siblings.NewSet()
	set.Opened(map[string]storage.Storage{"own": r.own, "other": r.other})
	records := map[storage.OID]string{0: storagetest.Pickled("", 1, 2), 1: toSeven, 2: toSeven, 3: storagetest.Pickled("garbage", 1)}
	r.through, r.others = storagetest.Commit(t, r.own, records), set.Of("own").Others(t.Context())
	for oid, data := range records {
		r.links.Set(oid, []byte(data))
		r.links.Confirm(oid)
	}
	return r
}

func (r *referrer) wantDangling(t *testing.T, want int64) {
	found, err := r.links.SearchAcross(t.Context(), objgraph.LoaderAt(r.own, r.through), r.others, func(context.Context, int64) error { return nil })
	if err != nil || found.Dangling != want || found.Unresolved != 0 {
		t.Errorf("%+v, %v; want %d dangling references", found, err, want)
	}
}

func TestAReferenceDoesNotDangleWhileItsTargetIsBeingCommitted(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r, ctx := newReferrer(t), t.Context()
		txn, err := r.other.Begin(ctx, storage.Meta{})
		if err == nil {
			err = txn.Store(ctx, 7, 0, []byte(storagetest.Pickled("")))
		}
		if err == nil {
			_, err = txn.Vote(ctx)
		}
		if err != nil {
			t.Fatal(err)
		}
		done := make(chan struct{})
		go func() {
			defer close(done)
			r.wantDangling(t, 0)
		}()
		synctest.Wait()
		if _, err := txn.Finish(ctx); err != nil {
			t.Error(err)
		}
		<-done
	})
}

func TestAReferenceThatWasRemovedSinceDoesNotDangle(t *testing.T) {
	t.Parallel()
	r := newReferrer(t)
	storagetest.Commit(t, r.own, map[storage.OID]string{1: storagetest.Pickled("")})
	r.wantDangling(t, 1)
}

func TestIntactReferencesCostOneLoadPerTarget(t *testing.T) {
	t.Parallel()
	r := newReferrer(t)
	storagetest.Commit(t, r.other, map[storage.OID]string{7: storagetest.Pickled("")})
	before := len(r.other.Calls())
	r.wantDangling(t, 0)
	if calls := r.other.Calls()[before:]; len(calls) != 1 || calls[0].Call != storagetest.CallLoad {
		t.Errorf("calls: %v", calls)
	}
}
