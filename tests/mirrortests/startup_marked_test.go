package mirrortests

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/replica/sumkeeper"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// These tests give disks in memory the mark that a file has after another program has rewritten it (rule S15).

// rewriteMark is the state of such a disk.
type rewriteMark struct {
	isSet, isUnreadable, isLarge atomic.Bool
}

// markedDisk reports its mark, until the mirror trusts it.
type markedDisk struct {
	*storagetest.FaultyStorage
	mirrorfixture.StubKeeper
	mark *rewriteMark
}

func (d markedDisk) Coverage(context.Context) (sumkeeper.Coverage, error) {
	if d.mark.isUnreadable.Load() {
		return sumkeeper.Coverage{}, errors.New("connection reset")
	}
	return sumkeeper.Coverage{Rewritten: d.mark.isSet.Load()}, nil
}

func (d markedDisk) Trust(context.Context, bool) error {
	d.mark.isSet.Store(false)
	return nil
}

func (d markedDisk) Size(ctx context.Context) (objects, bytes int64, err error) {
	if objects, bytes, err = d.FaultyStorage.Size(ctx); d.mark.isLarge.Load() {
		bytes = 1 << 30
	}
	return objects, bytes, err
}

// markableDisks gives each backend a mark that is not set yet.
func (w *world) markableDisks() []rewriteMark {
	marks := make([]rewriteMark, len(w.Disks))
	for i := range marks {
		w.Config.Backends[i].Open = func(ctx context.Context) (raidstorage.Storage, error) {
			s, err := w.Opener(i)(ctx)
			if err != nil {
				return nil, err
			}
			return markedDisk{s.(*storagetest.FaultyStorage), unsupported, &marks[i]}, nil
		}
	}
	return marks
}

// startWithThreeObjects commits "original" to the objects 1 to 3, one at a time.
func (w *world) startWithThreeObjects() *raidstorage.Mirror {
	m := w.Start()
	for oid := range raidstorage.OID(3) {
		w.MustCommit(m, oid+1, "original")
	}
	return m
}

// rewriteDisk replaces disk i by a copy that ends alike, but in which edit has changed the record of object 2.
func (w *world) rewriteDisk(i int, edit func(*raidstorage.Record)) {
	fresh := memstorage.New(mirrorfixture.Name(i))
	for txn, err := range w.Disks[i].Iterate(w.T.Context(), 1, raidstorage.MaxTID) {
		wantSame(w.T, "read", err, nil)
		storagetest.Transact(w.T, fresh, txn.Meta, func(to raidstorage.Txn) (failed error) {
			for r, err := range txn.Records {
				if r.OID == 2 {
					edit(&r)
				}
				failed = errors.Join(failed, err, to.Restore(w.T.Context(), r))
			}
			return failed
		})
	}
	w.Disks[i] = fresh
}

// falsifyDisk changes the data of object 2 on disk i, and sets its mark.
func (w *world) falsifyDisk(i int, marks []rewriteMark) {
	w.rewriteDisk(i, func(r *raidstorage.Record) { r.Data = []byte("falsified") })
	marks[i].isSet.Store(true)
}

func TestRewrittenLogThatCannotBeLeftOutRefusesTheStart(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(w *world, rewritten int, marks []rewriteMark){
		"both are forced":     func(w *world, _ int, _ []rewriteMark) { w.Config.Force = []string{"b1", "b2"} },
		"the record is lost":  func(w *world, _ int, _ []rewriteMark) { w.Config.Membership = new(raidstorage.MemoryRegister) },
		"the other is down":   func(w *world, i int, _ []rewriteMark) { w.SetDown(true, mirrorfixture.Name(1-i)) },
		"the quorum needs it": func(w *world, _ int, _ []rewriteMark) { w.Config.WriteQuorum, w.Config.StartQuorum = 2, 2 },
		"it is large, and has later commits": func(w *world, i int, marks []rewriteMark) {
			letPass(time.Minute)
			w.commitStandalone(i, 1)
			marks[i].isLarge.Store(true)
		},
	} {
		for i := range 2 {
			t.Run(mirrorfixture.Name(i)+", "+name, func(t *testing.T) {
				scenario(t, 2, func(t *testing.T, w *world) {
					marks := w.markableDisks()
					w.Config.AutoRecover = raidstorage.AutoRecoverOn
					w.startWithThreeObjects().Close()
					w.falsifyDisk(i, marks)
					change(w, i, marks)
					w.refused(name)
				})
			})
		}
	}
}

func TestBackendWhoseMarkCannotBeReadDoesNotServe(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		marks := w.markableDisks()
		w.startWithThreeObjects().Close()
		w.falsifyDisk(0, marks)
		marks[0].isUnreadable.Store(true)
		mirrorfixture.WantData(t, w.Start(), 2, "original")
		w.WantInSync("b2")
	})
}

// With a full quorum, a backend that reconnects is still in the in-sync set.
func TestReopenedLogIsTrustedOnlyIfAnUnchangedOneConfirmsIt(t *testing.T) {
	t.Parallel()
	for name, prepare := range map[string]func(*world, []rewriteMark){
		"it differs": func(*world, []rewriteMark) {},
		"the comparison fails": func(w *world, _ []rewriteMark) {
			w.OnOpen(func(_ string, f *storagetest.FaultyStorage) {
				f.Inject(storagetest.Fault{Call: storagetest.CallIterate, Times: 1})
			})
		},
		"the other is rewritten too": func(w *world, marks []rewriteMark) {
			w.Disks[0] = w.snapshot(1)
			marks[1].isSet.Store(true)
		},
		"the mark of the other cannot be read": func(w *world, marks []rewriteMark) {
			w.Disks[0] = w.snapshot(1)
			marks[1].isUnreadable.Store(true)
		},
	} {
		t.Run(name, func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				marks := w.markableDisks()
				w.Config.WriteQuorum, w.Config.StartQuorum = 2, 2
				m := w.startWithThreeObjects()
				w.falsifyDisk(0, marks)
				prepare(w, marks)
				w.Backend("b1").CutOff()
				letPass(time.Minute)
				if _, err := mirrorfixture.Commit(m, 1, "later"); err == nil || !marks[0].isSet.Load() {
					t.Errorf("the commit returns %v, and b1 has its mark: %v", err, marks[0].isSet.Load())
				}
			})
		})
	}
}

// Only the record makes the other backends and the backups compare their data (rule S16).
func TestOnlyLogKeepsItsMarkUntilTheRecordHasTheRewrite(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		marks := w.markableDisks()
		m := w.startWithThreeObjects()
		wantSame(t, "disable", m.Disable(t.Context(), "b2", "test"), nil)
		w.Register.On(func(raidstorage.Membership) mirrorfixture.RegisterFault { return mirrorfixture.RegisterFails })
		w.falsifyDisk(0, marks)
		w.Backend("b1").CutOff()
		_, _ = mirrorfixture.Commit(m, 1, "refused") // makes the mirror reconnect
		letPass(time.Minute)
		w.Crash(m)
		mirrorfixture.WantErr[*raidstorage.DivergedError](t, "Recover", w.Start().Recover(t.Context(), "b2"))
	})
}
