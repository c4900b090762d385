package mirrortests

import (
	"context"
	"iter"
	"sync/atomic"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// onceFailingRegister fails the call for which left reaches zero. It does not count notes, or reservations of
// new ranges, which a start can repeat.
type onceFailingRegister struct {
	raidstorage.MemoryRegister
	left atomic.Int64
}

func (r *onceFailingRegister) Load(ctx context.Context) (raidstorage.Membership, error) {
	if r.left.Add(-1) == 0 {
		return raidstorage.Membership{}, mirrorfixture.ErrRegister
	}
	return r.MemoryRegister.Load(ctx)
}

func (r *onceFailingRegister) Noted(ctx context.Context) (raidstorage.Note, error) {
	if r.left.Add(-1) == 0 {
		return raidstorage.Note{}, mirrorfixture.ErrRegister
	}
	return r.MemoryRegister.Noted(ctx)
}

func (r *onceFailingRegister) Reserve(ctx context.Context, floor, step raidstorage.Marks) (raidstorage.Marks, error) {
	if step == (raidstorage.Marks{}) && r.left.Add(-1) == 0 {
		return raidstorage.Marks{}, mirrorfixture.ErrRegister
	}
	return r.MemoryRegister.Reserve(ctx, floor, step)
}

func (r *onceFailingRegister) CompareAndSet(ctx context.Context, next raidstorage.Membership) error {
	if r.left.Add(-1) == 0 {
		return mirrorfixture.ErrRegister
	}
	return r.MemoryRegister.CompareAndSet(ctx, next)
}

// Such a start would serve without the checkpoint, repeat ids, or drop the operator's choice.
func TestStartDoesNotContinueAfterAFailedCallOfTheMembershipStore(t *testing.T) {
	t.Parallel()
	for name, prepare := range map[string]func(*world){
		"restart": func(w *world) { w.startWithThreeObjects().Close() },
		"forced": func(w *world) {
			w.startWithThreeObjects().Close()
			w.Config.Force = []string{"b1"}
		},
		"restored": func(w *world) {
			w.commitStandalone(0, 2)
			w.Config.Restored = true
		},
	} {
		for n, hasFailed := int64(1), true; hasFailed; n++ {
			scenarioIn(t, 2, func(t *testing.T, w *world) {
				store := new(onceFailingRegister)
				w.Config.Membership = store
				prepare(w)
				store.left.Store(n)
				m, err := raidstorage.Open(t.Context(), w.Config)
				if hasFailed = store.left.Swap(0) <= 0; err == nil {
					m.Close()
				}
				if hasFailed != (err != nil) {
					t.Errorf("%s: call %d has failed: %v, but the start returns %v", name, n, hasFailed, err)
				}
				w.MustCommit(w.Start(), 1, "at the next attempt")
			})
		}
	}
}

// The mirror would present the database as empty.
func TestFirstStartIsRefusedIfTheBackendsCannotBeLocked(t *testing.T) {
	scenario(t, 1, func(t *testing.T, w *world) {
		w.commitStandalone(0, 1)
		w.OnOpen(func(_ string, f *storagetest.FaultyStorage) { f.Inject(storagetest.Fault{Call: storagetest.CallVote}) })
		m, err := raidstorage.Open(t.Context(), w.Config)
		if err == nil {
			m.Close()
		}
		mirrorfixture.WantErr[*raidstorage.StartError](t, "Open", err)
	})
}

// lastTxnHidden cannot find its last transaction, as a ZEO server whose tids step back.
type lastTxnHidden struct{ raidstorage.Storage }

func (s lastTxnHidden) Iterate(ctx context.Context, from, through raidstorage.TID) iter.Seq2[*raidstorage.Transaction, error] {
	last, _ := s.LastTID(ctx) // a storage in memory does not fail
	return s.Storage.Iterate(ctx, from, min(through, last-1))
}

// If it counted as empty, the record would allow the resync of the other backend to discard everything.
func TestForcedBackendWhoseLastTransactionIsUnreadableOverrulesNothing(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.startWithThreeObjects().Close()
		w.Config.Force = []string{"b1"}
		w.Config.Backends[0].Open = func(context.Context) (raidstorage.Storage, error) {
			return lastTxnHidden{w.Disks[0].Another("b1")}, nil
		}
		w.refused("the end of the forced log is unknown")
	})
}
