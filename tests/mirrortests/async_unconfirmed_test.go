package mirrortests

import (
	"context"
	"io"
	"iter"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

func (w *world) commitPhoto(s raidstorage.Storage, contents string) raidstorage.TID {
	return storagetest.Transact(w.T, s, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
		return raidstorage.StoreBlob(w.T.Context(), txn, 1, w.Serial(s, 1), []byte(blobRecord), strings.NewReader(contents))
	})
}

func TestStaleReadsShowNothingThatWasNotReplicated(t *testing.T) {
	following(t, 1, func(t *testing.T, w *world, async string) {
		m := w.Start()
		replicated := w.commitPhoto(m, "ours")
		synctest.Wait()
		stale, err := m.Stale(async)
		wantSame(t, "stale", err, nil)
		foreign := w.commitPhoto(w.Disks[1].Another("intruder"), "theirs")
		rev, err := stale.LoadBefore(t.Context(), 1, raidstorage.MaxTID)
		wantSame(t, "load", err, nil)
		wantSame(t, "serial and end", [2]raidstorage.TID{rev.Serial, rev.Next}, [2]raidstorage.TID{replicated, 0})
		_, err = stale.(raidstorage.BlobLoader).OpenBlob(t.Context(), 1, foreign)
		mirrorfixture.WantErr[*raidstorage.NotFoundError](t, "open the foreign blob", err)
	})
}

func TestStaleReadsWaitForTheComparisonOfAReopenedBackend(t *testing.T) {
	following(t, 1, func(t *testing.T, w *world, async string) {
		m := w.Start()
		w.MustCommit(m, 1, "ours")
		synctest.Wait()
		stale, err := m.Stale(async)
		wantSame(t, "stale", err, nil)
		w.replace(m, async)
		w.OnOpen(func(_ string, s *storagetest.FaultyStorage) { s.Inject(hang(storagetest.CallLastTID)) })
		go func() { _ = m.Recover(t.Context(), async) }() // it ends with the test
		synctest.Wait()
		_, err = stale.LoadBefore(t.Context(), 1, raidstorage.MaxTID)
		mirrorfixture.WantErr[*raidstorage.UnavailableError](t, "load from the empty disk", err)
	})
}

// breakingBlobs is a backend whose blobs break off while broken is set.
type breakingBlobs struct {
	*storagetest.FaultyStorage
	broken *atomic.Bool
}

func (s breakingBlobs) Iterate(ctx context.Context, from, through raidstorage.TID) iter.Seq2[*raidstorage.Transaction, error] {
	return func(yield func(*raidstorage.Transaction, error) bool) {
		for txn, err := range s.FaultyStorage.Iterate(ctx, from, through) {
			if err == nil && s.broken.Load() {
				records := txn.Records
				txn.Records = func(yield func(raidstorage.Record, error) bool) {
					records(func(r raidstorage.Record, err error) bool {
						r.OpenBlob = func(context.Context) (io.ReadCloser, error) { return blobEndingIn(io.ErrUnexpectedEOF), nil }
						return yield(r, err)
					})
				}
			}
			if !yield(txn, err) {
				return
			}
		}
	}
}

func TestAsyncBackendGetsNoTransactionWhoseBlobHasBrokenOff(t *testing.T) {
	following(t, 1, func(t *testing.T, w *world, async string) {
		var broken atomic.Bool
		w.Config.Backends[0].Open = func(ctx context.Context) (raidstorage.Storage, error) {
			s, err := w.Opener(0)(ctx)
			return breakingBlobs{s.(*storagetest.FaultyStorage), &broken}, err
		}
		m := w.Start()
		synctest.Wait()
		broken.Store(true)
		w.commitPhoto(m, "the photo")
		synctest.Wait()
		wantSame(t, "replicated transactions", len(w.Log(async)), 0)
		broken.Store(false)
		letPass(time.Minute)
		w.WantEqual("b1", async)
	})
}
