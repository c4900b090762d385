package mirrortests

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// changesMore is a transaction whose vote reports that it changes another object too.
type changesMore struct{ raidstorage.Txn }

func (t changesMore) Vote(ctx context.Context) (raidstorage.Vote, error) {
	vote, err := t.Txn.Vote(ctx)
	vote.Changed = append(vote.Changed, 99)
	return vote, err
}

func (r *reserver) changeMore() {
	r.wrap.Store(new(func(txn raidstorage.Txn) raidstorage.Txn { return changesMore{txn} }))
}

// Rules C3 and A8: the backend would write other records than the rest under the same tid.
func TestBackendWhoseVoteChangesOtherObjectsDoesNotFinish(t *testing.T) {
	for name, prepared := range map[string]bool{"serial": false, "prepared": true} {
		t.Run(name, func(t *testing.T) {
			withPreparing(t, 3, func(t *testing.T, p *preparing) {
				txn := p.stage(store(1))
				if prepared {
					txn = p.prepare(true, store(2))
				}
				p.disks[0].changeMore()
				p.finish(txn)
				p.WantInSync("b2", "b3")
				p.disks[0].wantLast(t, p.tid)
			})
		})
	}
}

func TestBackendThatFinishesUnderAnotherTIDLeaves(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.Config.Backends[1].Open = func(ctx context.Context) (raidstorage.Storage, error) {
			s, err := w.Opener(1)(ctx)
			return mirrorfixture.Plain{Storage: s}, err
		}
		m := w.Start()
		w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallFinish, Kind: storagetest.Corrupt})
		w.MustCommit(m, 1, "x")
		w.WantInSync("b1")
	})
}

// Rule M2.
func TestVoterWhoseLogHasChangedIsNotLeftAloneInSync(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.MustCommit(m, 1, "before")
		w.SetDown(true, "b1", "b2")
		w.Backend("b1").Inject(storagetest.Fault{Call: storagetest.CallLastTID, Kind: storagetest.Corrupt})
		w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallVote})
		_, err := mirrorfixture.Commit(m, 1, "refused")
		mirrorfixture.WantErr[*raidstorage.UnavailableError](t, "commit", err)
		w.WantInSync("b1", "b2")
	})
}

// b2 reports a conflict that b1 does not see (rule C4).
func TestContradictionIsDecidedAgainstTheBackendThatMisreadsTheObject(t *testing.T) {
	for name, load := range map[string]storagetest.Fault{
		"other data": {Call: storagetest.CallLoad, Kind: storagetest.Corrupt},
		"damage":     {Call: storagetest.CallLoad, Err: &raidstorage.CorruptError{}},
	} {
		t.Run(name, func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				m := w.Start()
				txn := begin(t, m, raidstorage.Meta{}, 1, w.MustCommit(m, 1, "before"))
				w.Backend("b2").Inject(load, storagetest.Fault{Call: storagetest.CallVote, Err: &raidstorage.ConflictError{OID: 1, Committed: 99}})
				_, err := commitPrepared(t.Context(), txn)
				wantSame(t, "commit", err, nil)
				w.WantInSync("b1")
			})
		})
	}
}

// Rule R2 must not bring back an object that only a stale index still has.
func TestDeletedObjectIsNotServedFromAStaleIndex(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		var asOf atomic.Uint64
		w.Config.ReadPolicy = raidstorage.PrimaryFirst
		w.Config.Backends[1].Open = func(ctx context.Context) (raidstorage.Storage, error) {
			s, err := w.Opener(1)(ctx)
			return staleIndex{s.(*storagetest.FaultyStorage), &asOf}, err
		}
		m := w.Start()
		created := w.MustCommit(m, 1, "deleted")
		deleteObject(t, m, 1)
		asOf.Store(uint64(created))
		mirrorfixture.WantData(t, m, 1, "")
		synctest.Wait()
		w.WantInSync("b1")
	})
}

// Rule C2: a later start would not know the tid, and could use it again.
func TestGivenTIDIsNotCommittedWithoutItsReservation(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.MustCommit(m, 1, "before")
		letPass(time.Hour)
		w.Register.Cut()
		_, err := commitPrepared(t.Context(), begin(t, m, raidstorage.Meta{TID: raidstorage.TIDFromTime(time.Now())}, 2, 0))
		mirrorfixture.WantErr[*raidstorage.UnavailableError](t, "commit", err)
	})
}

// A prepare promises that the finish succeeds, and checks only stores under a tid of the mirror's choice.
func TestPrepareDeclinesWhatItCannotPromise(t *testing.T) {
	withPreparing(t, 2, func(t *testing.T, p *preparing) {
		ctx := t.Context()
		change := func(txn raidstorage.Txn) error { return txn.Store(ctx, 1, p.tid, []byte("x")) }
		for name, c := range map[string]struct {
			meta  raidstorage.Meta
			stage func(raidstorage.Txn) error
		}{
			"a given tid": {raidstorage.Meta{TID: p.tid + 1}, change},
			"a deletion":  {stage: func(txn raidstorage.Txn) error { return txn.Delete(ctx, 1, p.tid) }},
			"an undo":     {stage: func(txn raidstorage.Txn) error { return raidstorage.Undo(ctx, txn, p.tid) }},
		} {
			txn, err := p.m.Begin(ctx, c.meta)
			wantSame(t, name, errors.Join(err, c.stage(txn)), nil)
			ok, err := txn.(storage.PrepareTxn).Prepare(ctx)
			wantSame(t, name, errors.Join(err, txn.Abort(ctx)), nil)
			wantSame(t, name+" is prepared", ok, false)
		}
	})
}

// Rule L7: a backend undoes by its finished transactions, and one that is still writing would derive other records.
func TestUndoReachesNoBackendWhileATransactionIsInFlight(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		undone := w.MustCommit(m, 1, "a")
		w.Backend("b2").Inject(once(hang(storagetest.CallAwait)))
		inFlight := finishInBackground(t, m, 2, "b")
		done := make(chan struct{})
		go func() { defer close(done); mirrorfixture.Undo(t, m, undone) }()
		synctest.Wait()
		early := count(w.Backend("b1"), storagetest.CallUndo)
		w.Backend("b2").Release()
		<-inFlight.done
		<-done
		wantSame(t, "undos before the finish", early, 0)
	})
}
