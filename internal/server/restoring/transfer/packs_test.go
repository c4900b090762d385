package transfer

import (
	"context"
	"maps"
	"strings"
	"sync"
	"testing"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func put(t *testing.T, s storage.Storage, oid storage.OID, text string, refs ...storage.OID) storage.TID {
	return storagetest.Commit(t, s, map[storage.OID]string{oid: storagetest.Pickled(text, refs...)})
}

// deleteAndPack deletes an object, and packs the deletion away.
func deleteAndPack(t *testing.T, s *filestorage.Storage, oid storage.OID) {
	_, err := storage.Transact(t.Context(), s, storage.Meta{}, func(tx *storage.Tx) error { return tx.Delete(oid) })
	testutil.Must(t, err)
	testutil.Must(t, s.Pack(t.Context(), storage.PackOptions{Through: put(t, s, 0, "after the deletion")}))
}

func wantSameObjects(t *testing.T, got, want storage.Storage) {
	t.Helper()
	objects := func(s storage.Storage) map[storage.OID]string {
		all := map[storage.OID]string{}
		for oid := range storage.OID(5) {
			if rev, err := s.LoadBefore(t.Context(), oid, storage.MaxTID); !errtype.Is[*storage.NotFoundError](err) {
				testutil.Must(t, err)
				all[oid] = string(rev.Data)
			}
		}
		return all
	}
	if got, want := objects(got), objects(want); !maps.Equal(got, want) {
		t.Errorf("the copy has %q, want %q", got, want)
	}
}

func TestResumedCopyDeletesWhatAPackHasRemoved(t *testing.T) {
	dir := t.TempDir()
	job := newJob(file(dir, "db"), file(dir, "copy"))
	source := create(t, job.Source)
	storagetest.Commit(t, source, map[storage.OID]string{1: storagetest.Pickled("one"), 2: storagetest.Pickled("two")})
	put(t, source, 0, "root")
	interrupt(t, job)
	deleteAndPack(t, source, 1)
	_, err := Run(t.Context(), job)
	testutil.Must(t, err)
	wantSameObjects(t, create(t, job.Dest), source)
}

func TestOvertakenCopyDeletesWithoutAFreeTID(t *testing.T) {
	dir := t.TempDir()
	job := newJob(file(dir, "db"), file(dir, "copy"))
	source := create(t, job.Source)
	put(t, source, 1, "one")
	last := put(t, source, 2, "two")
	_, err := Run(t.Context(), job)
	testutil.Must(t, err)
	storagetest.Transact(t, source, storage.Meta{TID: last + 1}, func(txn storage.Txn) error {
		return txn.Store(t.Context(), 3, 0, []byte(storagetest.Pickled("three")))
	})
	deleteAndPack(t, source, 1)
	for range 2 { // the second run compares what the first has left
		_, err = Run(t.Context(), job)
		testutil.Must(t, err)
	}
	wantSameObjects(t, create(t, job.Dest), source)
}

// overtaking continues each iteration in the current log, as a mirror does when it changes backends.
type overtaking struct {
	storage.Forwarder
	after storage.TID
	pack  func() // called when the records of that transaction have been read
}

func (s overtaking) Iterate(ctx context.Context, from, through storage.TID) transactions {
	return func(yield func(*storage.Transaction, error) bool) {
		for txn, err := range s.Inner.Iterate(ctx, from, through) {
			if !yield(txn, err) || err != nil {
				return
			}
			if txn.TID == s.after && !loadhint.ReadsHeadersOnly(ctx) {
				s.pack()
				s.Inner.Iterate(ctx, s.after+1, through)(yield)
				return
			}
		}
	}
}

func TestServerPackedInTheMiddleOfACopy(t *testing.T) {
	dir := t.TempDir()
	source := create(t, file(dir, "db"))
	put(t, source, 1, "deleted later")
	middle := put(t, source, 2, "two")
	_, err := storage.Transact(t.Context(), source, storage.Meta{}, func(tx *storage.Tx) error { return tx.Delete(1) })
	testutil.Must(t, err)
	last := put(t, source, 0, "root")
	pack := sync.OnceFunc(func() {
		if err := source.Pack(t.Context(), storage.PackOptions{Through: last}); err != nil {
			t.Error(err)
		}
	})
	job, warnings := newJob(serve(t, source), file(dir, "copy")), ""
	job.Warn = func(text string) { warnings += text }
	// A real connection reads ahead, so the moment of the pack could not be chosen.
	c := &copier{Job: job, source: overtaking{storage.Forwarder{Inner: source}, middle, pack}}
	testutil.Must(t, c.catchUp(t.Context()))
	testutil.Must(t, c.publish())
	if wantSameObjects(t, create(t, job.Dest), source); !strings.Contains(warnings, "will lack part of the history") {
		t.Errorf("warnings: %q", warnings)
	}
}

// packedAt packs its storage when a server begins to read the records of transaction tid.
type packedAt struct {
	storage.Forwarder
	tid  storage.TID
	pack func()
}

func (s packedAt) Iterate(ctx context.Context, from, through storage.TID) transactions {
	if from == s.tid && through == s.tid && !loadhint.ReadsHeadersOnly(ctx) {
		s.pack()
	}
	return s.Inner.Iterate(ctx, from, through)
}

func TestCopyTakesNoPartOfATransactionForTheWhole(t *testing.T) {
	for _, kind := range []string{"file", "archive"} {
		t.Run(kind, func(t *testing.T) {
			dir := t.TempDir()
			source := create(t, file(dir, "db"))
			put(t, source, 0, "root")
			large := storagetest.Pickled(strings.Repeat("x", 40<<10)) // so that the server reads it apart from its header
			shortened := storagetest.Commit(t, source, map[storage.OID]string{1: large, 2: storagetest.Pickled("two")})
			last := put(t, source, 1, "changed")
			pack := sync.OnceFunc(func() {
				if err := source.Pack(t.Context(), storage.PackOptions{Through: last}); err != nil {
					t.Error(err)
				}
			})
			job := newJob(serve(t, packedAt{storage.Forwarder{Inner: source}, shortened, pack}), file(dir, "copy"))
			jobs := []Job{job}
			if kind == "archive" {
				between := location.Location{Kind: location.Archive, Target: dir + "/archive"}
				_, err := archive.Init(t.Context(), archive.Dir(between.Target), archive.Options{})
				testutil.Must(t, err)
				jobs = []Job{newJob(job.Source, between), newJob(between, job.Dest)}
			}
			for _, job := range jobs {
				_, err := Run(t.Context(), job)
				testutil.Must(t, err)
			}
			dest := create(t, job.Dest)
			wantSameObjects(t, dest, source)
			if _, packed, err := compare.FirstFrom(t.Context(), dest, shortened, shortened); !packed || err != nil {
				t.Errorf("the copy does not show that a pack has shortened the transaction: %v", err)
			}
		})
	}
}
