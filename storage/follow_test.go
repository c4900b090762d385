package storage_test

import (
	"context"
	"errors"
	"iter"
	"strconv"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestFollowYieldsEveryCommitOnceAndInOrder(t *testing.T) {
	t.Parallel()
	onEachStorage(t, func(t *testing.T, s storage.Storage) {
		const writers, each = 3, 8
		start := write(t, s, objects{2: "before the feed"})
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		var g errgroup.Group
		g.Go(func() error { incrementConcurrently(t, s, writers, each); return nil })
		defer g.Wait()
		seen := 0
		for txn, err := range storage.Follow(ctx, s, start) {
			if err != nil {
				if seen != writers*each || !errors.Is(err, context.Canceled) {
					t.Errorf("the feed ended after %d transactions: %v", seen, err)
				}
				return
			}
			seen++
			for rec, err := range txn.Records {
				if testutil.Must(t, err); string(rec.Data) != strconv.Itoa(seen) {
					t.Errorf("transaction %d of the feed stores %q", seen, rec.Data)
				}
			}
			if seen == writers*each {
				cancel()
			}
		}
		t.Error("the feed ended without an error")
	})
}

func TestFollowReportsChangesThatAPackHasRemoved(t *testing.T) {
	t.Parallel()
	s := openFile(t)
	write(t, s, objects{1: "a"})
	packed := write(t, s, objects{1: "b"})
	pack(t, s, packed)
	next, stop := iter.Pull2(storage.Follow(t.Context(), s, 0))
	defer stop()
	if txn, err, _ := next(); err != nil || txn.TID != packed {
		t.Fatalf("a feed from the beginning of a packed log yields %v, %v", txn, err)
	}
	write(t, s, objects{1: "c"})
	pack(t, s, write(t, s, objects{1: "d"}))
	if txn, err, _ := next(); !is[*storage.InvalidError](err) {
		t.Errorf("a feed that a pack has overtaken yields %v, %v", txn, err)
	}
	handled := write(t, s, objects{1: "e"})
	pack(t, s, write(t, s, objects{1: ""}))
	for txn, err := range storage.Follow(t.Context(), s, handled) {
		if !is[*storage.InvalidError](err) {
			t.Fatalf("a feed that has missed a deletion yields %v, %v", txn, err)
		}
	}
}

func TestFollowEndsWhenTheStorageCloses(t *testing.T) {
	t.Parallel()
	s := memstorage.New("mem")
	write(t, s, objects{1: "a"})
	var last error
	for _, last = range storage.Follow(t.Context(), s, 0) {
		s.Close()
	}
	if !errors.Is(last, storage.ErrClosed) {
		t.Errorf("the feed ended with %v", last)
	}
}

func TestFollowStartsDirectlyBeforeATransactionButNotAtATime(t *testing.T) {
	t.Parallel()
	s := openFile(t)
	noon := storage.TIDFromTime(time.Date(2020, 3, 31, 12, 0, 7, 0, time.UTC))
	commit := func(tid storage.TID) {
		storagetest.Transact(t, s, storage.Meta{TID: tid}, func(txn storage.Txn) error { return txn.Store(t.Context(), storage.OID(tid%1000), 0, []byte("a")) })
	}
	commit(noon - 10)
	commit(noon + 10)
	if tid, err := firstOfFeed(storage.Follow(t.Context(), s, noon+9)); err != nil || tid != noon+10 {
		t.Errorf("the feed yields %v, %v; want %v", tid, err, noon+10)
	}
	for _, lacking := range []storage.TID{noon, noon + 5} {
		if _, err := firstOfFeed(storage.Follow(t.Context(), s, lacking)); !errors.As(err, new(*storage.RolledBackError)) {
			t.Errorf("a feed from %v, which the log lacks, ends with %v", lacking, err)
		}
	}
}
