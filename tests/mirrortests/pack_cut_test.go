package mirrortests

import (
	"context"
	"reflect"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// An object that was garbage at the pack time but was rewritten before the cut is kept. A backend
// that lacks it is wrong, not the backends that have it.
func TestK4ObjectRewrittenBeforeTheCutIsNotGarbage(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		m := w.Start()
		through := w.tree(m)[2]
		again := w.MustCommit(m, 10, storagetest.Pickled("written again"))
		w.packExternally(2, raidstorage.PackOptions{Through: again, Decided: true, Garbage: []raidstorage.OID{10}})
		err := m.Pack(t.Context(), raidstorage.PackOptions{Through: through, GC: true})
		if d := mirrorfixture.WantErr[*raidstorage.DifferenceError](t, "Pack", err); d.Backend != "b3" || d.OID != 10 || d.Serial != 0 || d.Others != again {
			t.Errorf("the difference is %v", d)
		}
		w.WaitState(m, "b3", raidstorage.StateFailed)
		mirrorfixture.WantData(t, m, 10, storagetest.Pickled("written again"))
	})
}

// The comparison uses the state at the cut, regardless of concurrent commits (rule K4).
func TestK4PackComparisonUsesTheStateAtTheCut(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.Config.ReadPolicy = raidstorage.PrimaryFirst
		m := w.Start()
		through := w.tree(m)[2]
		w.observe("b2", storagetest.CallCurrentRecords, func() {
			w.MustCommit(m, 0, storagetest.Pickled("root, changed while it is compared", 1))
			w.observe("b2", storagetest.CallLoad, func() { w.MustCommit(m, 0, storagetest.Pickled("and again", 1)) })
		})
		mustPack(t, m, through)
		if got := count(w.Backend("b2"), storagetest.CallLoad); got == 0 {
			t.Error("nothing was different while it was compared")
		}
		synctest.Wait()
		w.WantInSync("b1", "b2")
		w.wantPacked(through)
	})
}

// stuckFinder hangs after it has called decide.
type stuckFinder struct{ *storagetest.FaultyStorage }

func (s stuckFinder) FindGarbage(ctx context.Context, _ raidstorage.TID, decide func(context.Context) error) ([]raidstorage.OID, error) {
	if err := decide(ctx); err != nil {
		return nil, err
	}
	<-ctx.Done()
	return nil, ctx.Err()
}

// lateCommit calls meanwhile after decide has returned, before the rest of the log is read.
type lateCommit struct {
	*storagetest.FaultyStorage
	meanwhile func()
}

func (s lateCommit) Supports(capability reflect.Type) bool {
	return oneStep{s.FaultyStorage}.Supports(capability)
}

func (s lateCommit) FindGarbage(ctx context.Context, through raidstorage.TID, decide func(context.Context) error) ([]raidstorage.OID, error) {
	return s.FaultyStorage.FindGarbage(ctx, through, func(ctx context.Context) error {
		defer s.meanwhile()
		return decide(ctx)
	})
}

// No commit happens between the decision and the recording of the cut (rule K2).
func TestK2NoCommitWhileTheCutIsMade(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		var m *raidstorage.Mirror
		committed := make(chan raidstorage.TID, 1)
		for i := range w.Config.Backends {
			open := w.Config.Backends[i].Open
			w.Config.Backends[i].Open = func(ctx context.Context) (raidstorage.Storage, error) {
				s, err := open(ctx)
				if err != nil {
					return nil, err
				}
				return lateCommit{s.(*storagetest.FaultyStorage), func() {
					go func() { committed <- w.MustCommit(m, 0, storagetest.Pickled("root", 1)) }()
					synctest.Wait()
				}}, nil
			}
		}
		m = w.Start()
		through := w.tree(m)[2]
		var cut raidstorage.TID
		w.observe("b1", storagetest.CallPack, func() { cut = m.Status().Pack.Cut })
		mustPack(t, m, through)
		if tid := <-committed; tid <= cut {
			t.Errorf("commit %v is not later than the cut %v, and was not read", tid, cut)
		}
	})
}

// A backend that hangs while it decides blocks commits only until a timeout. The pack then uses
// another backend.
func TestHungGarbageFinderBlocksCommitsForOneTimeout(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		open := w.Config.Backends[0].Open
		w.Config.Backends[0].Open = func(ctx context.Context) (raidstorage.Storage, error) {
			s, err := open(ctx)
			if err != nil {
				return nil, err
			}
			return stuckFinder{s.(*storagetest.FaultyStorage)}, nil
		}
		m := w.Start()
		through := w.tree(m)[2]
		begun := time.Now()
		mustPack(t, m, through)
		if took := time.Since(begun); took > 2*mirrorfixture.VoteTimeout {
			t.Errorf("the pack took %v", took)
		}
		w.wantPacked(through)
		w.WantInSync("b1", "b2")
		w.MustCommit(m, 1, storagetest.Pickled("goes on"))
		w.WantEqual("b1", "b2")
	})
}

func TestUnreadableRecordStopsThePackBeforeTheCut(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		through := w.tree(m)[2]
		last := w.MustCommit(m, 0, "no pickle")
		epoch := w.Record().Epoch
		err := m.Pack(t.Context(), raidstorage.PackOptions{Through: last, GC: true})
		if c := mirrorfixture.WantErr[*raidstorage.CorruptError](t, "Pack", err); c.OID != 0 || c.TID != last {
			t.Errorf("the error names object %v at %v, want the root object at the last transaction", c.OID, c.TID)
		}
		if r := w.Record(); r.Epoch != epoch {
			t.Errorf("the record was changed: %s", r.Reason)
		}
		w.WantInSync("b1", "b2")
		if err := m.Pack(t.Context(), raidstorage.PackOptions{Through: through}); err != nil {
			t.Errorf("without garbage collection: %v", err)
		}
	})
}
