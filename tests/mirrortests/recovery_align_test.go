package mirrortests

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// packExternally packs a backend's disk without the mirror's knowledge, as zeopack does.
func (w *world) packExternally(i int, opts raidstorage.PackOptions) {
	w.T.Helper()
	if err := w.Disks[i].Another("operator").Pack(w.T.Context(), opts); err != nil {
		w.T.Fatal(err)
	}
}

// withDisabledBackend starts a mirror of two backends, commits the tree, and disables b2.
func (w *world) withDisabledBackend() (m *raidstorage.Mirror, tids []raidstorage.TID) {
	w.T.Helper()
	m = w.Start()
	tids = w.tree(m)
	if err := m.Disable(w.T.Context(), "b2", "test"); err != nil {
		w.T.Fatal(err)
	}
	return m, tids
}

// wantSameObjects checks that both disks serve the same objects.
func (w *world) wantSameObjects(oids ...raidstorage.OID) {
	w.T.Helper()
	for _, oid := range oids {
		a, errA := w.Disks[0].LoadBefore(w.T.Context(), oid, raidstorage.MaxTID)
		b, errB := w.Disks[1].LoadBefore(w.T.Context(), oid, raidstorage.MaxTID)
		if (errA == nil) != (errB == nil) || a.Serial != b.Serial || string(a.Data) != string(b.Data) {
			w.T.Errorf("object %v is %v %q, %v on b1, %v %q, %v on b2", oid, a.Serial, a.Data, errA, b.Serial, b.Data, errB)
		}
	}
}

// If the source was packed to a later time, the target is packed to match, wherever its log ends.
func TestV1TargetIsPackedToMatchItsSource(t *testing.T) {
	t.Parallel()
	for name, through := range map[string]func(tids []raidstorage.TID, later raidstorage.TID) raidstorage.TID{
		"before the target's end": func(tids []raidstorage.TID, _ raidstorage.TID) raidstorage.TID { return tids[1] },
		"at the target's end":     func(tids []raidstorage.TID, _ raidstorage.TID) raidstorage.TID { return tids[2] },
		"after the target's end":  func(_ []raidstorage.TID, later raidstorage.TID) raidstorage.TID { return later },
	} {
		for _, own := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s, own collector %v", name, own), func(t *testing.T) {
				scenario(t, 2, func(t *testing.T, w *world) {
					if own {
						w.MakeZEOLike("b2")
					}
					m, tids := w.withDisabledBackend()
					later := w.MustCommit(m, 1, storagetest.Pickled("child, missed"))
					<-time.After(time.Minute) // simulated time
					w.MustCommit(m, 2, storagetest.Pickled("no more garbage"))
					w.MustCommit(m, 0, storagetest.Pickled("root", 1, 2))
					mustPack(t, m, through(tids, later))
					if err := m.Recover(t.Context(), "b2"); err != nil {
						t.Fatal(err)
					}
					w.WantInSync("b1", "b2")
					if own { // b2 may keep its garbage until the next pack
						if r := w.Record(); !slices.Equal(r.Unpacked, []string{"b2"}) {
							t.Errorf("unpacked are %v", r.Unpacked)
						}
						w.readPartlyPackedData(m, tids[0])
						mustPack(t, m, through(tids, later))
					}
					w.wantSameObjects(0, 1, 2, 10, 11)
					w.wantPacked(through(tids, later))
					w.WantEqual("b1", "b2")
					w.MustCommit(m, 1, storagetest.Pickled("goes on"))
				})
			})
		}
	}
}

// A target that was packed to a later time and lost only old revisions rejoins. Undos that it
// cannot perform are refused.
func TestV1TargetPackedLaterRejoins(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m, tids := w.withDisabledBackend()
		w.packExternally(1, raidstorage.PackOptions{Through: tids[2]})
		w.MustCommit(m, 1, storagetest.Pickled("missed"))
		if err := m.Recover(t.Context(), "b2"); err != nil {
			t.Fatal(err)
		}
		w.WantInSync("b1", "b2")
		w.wantSameObjects(0, 1, 10, 11)
		if r := w.Record(); r.PackHorizon != tids[2] {
			t.Errorf("the pack horizon is %v, want %v", r.PackHorizon, tids[2])
		}
		for range 4 {
			if _, err := m.LoadBefore(t.Context(), 1, tids[1]); err != nil {
				mirrorfixture.WantErr[*raidstorage.NotFoundError](t, "LoadBefore", err)
			}
		}
		synctest.Wait()
		w.WantInSync("b1", "b2")
	})
}

// A target that was packed to a later time and lost garbage rejoins, and is equal after the next
// pack.
func TestV1TargetPackedLaterWithGCRejoins(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m, tids := w.withDisabledBackend()
		w.packExternally(1, raidstorage.PackOptions{Through: tids[2], GC: true})
		w.MustCommit(m, 1, storagetest.Pickled("missed"))
		if err := m.Recover(t.Context(), "b2"); err != nil {
			t.Fatal(err)
		}
		w.WantInSync("b1", "b2")
		mustPack(t, m, tids[2])
		w.WantInSync("b1", "b2")
		w.wantSameObjects(0, 1, 10, 11)
		w.WantEqual("b1", "b2")
	})
}

// Both backends were packed to the same time, but only one with garbage collection.
func TestV1BackendsPackedWithAndWithoutGCBecomeEqual(t *testing.T) {
	t.Parallel()
	for collected := range 2 {
		t.Run(fmt.Sprintf("b%d collected", collected+1), func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				m, tids := w.withDisabledBackend()
				for i := range 2 {
					w.packExternally(i, raidstorage.PackOptions{Through: tids[2], GC: i == collected})
				}
				w.MustCommit(m, 1, storagetest.Pickled("missed"))
				if err := m.Recover(t.Context(), "b2"); err != nil {
					t.Fatal(err)
				}
				w.WantInSync("b1", "b2")
				w.wantSameObjects(0, 1)
				if collected == 0 { // b2 removes the garbage too
					w.wantSameObjects(10, 11)
				}
			})
		})
	}
}

// A backend that missed a pack is compared and drops its garbage, although it lacks no transaction.
func TestV1BackendThatMissedAPackDropsItsGarbage(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		m := w.Start()
		tids := w.tree(m)
		w.Backend("b3").Inject(storagetest.Fault{Call: storagetest.CallStagePack, Kind: storagetest.Disconnect})
		if err := m.Pack(t.Context(), raidstorage.PackOptions{Through: tids[2], GC: true}); err == nil {
			t.Error("the pack of a backend that died succeeded")
		}
		_, _ = m.LoadBefore(t.Context(), 1, raidstorage.MaxTID)
		w.MustCommit(m, 1, storagetest.Pickled("goes on"))
		w.WantInSync("b1", "b2")
		if err := m.Recover(t.Context(), "b3"); err != nil {
			t.Fatal(err)
		}
		w.wantPacked(tids[2])
		w.WantEqual("b1", "b2", "b3")
	})
}

// A transaction that only the target has is detected, even if the others were packed past its tid.
func TestV1DivergenceBelowThePackHorizonIsFound(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m, _ := w.withDisabledBackend()
		intruder := w.MustCommit(w.Disks[1].Another("intruder"), 0, storagetest.Pickled("intruder", 1))
		<-time.After(time.Minute) // simulated time
		later := w.MustCommit(m, 1, storagetest.Pickled("later"))
		mustPack(t, m, later)
		d := mirrorfixture.WantErr[*raidstorage.DivergedError](t, "Recover", m.Recover(t.Context(), "b2"))
		if d.First != intruder || d.Common == 0 {
			t.Errorf("got %v, want the first difference at %v", d, intruder)
		}
	})
}

// A different database is not mistaken for a log that a pack has shortened.
func TestV1AnotherDatabaseBelowThePackHorizonIsRefused(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.Disks[1] = memstorage.New("b2")
		other := w.Disks[1].Another("other")
		w.MustCommit(other, 0, storagetest.Pickled("other root", 50))
		w.MustCommit(other, 50, storagetest.Pickled("other child"))
		foreign := w.Disks[1]
		w.Disks[1] = memstorage.New("b2")
		<-time.After(time.Minute) // simulated time
		m, tids := w.withDisabledBackend()
		w.Disks[1] = foreign
		mustPack(t, m, tids[2])
		d := mirrorfixture.WantErr[*raidstorage.DivergedError](t, "Recover", m.RecoverWith(t.Context(), "b2", raidstorage.RecoverOptions{Rollback: true}))
		if d.Common != 0 {
			t.Errorf("got %v, want no common transaction", d)
		}
		mirrorfixture.WantData(t, foreign, 50, storagetest.Pickled("other child"))
	})
}

// While b2 was down, an object was deleted and restored, and the deletion was packed away. b2
// receives no record of the deletion, and must not serve the revision before it.
func TestV1TargetMissedADeletionThatWasPackedAndUndone(t *testing.T) {
	t.Parallel()
	for _, own := range []bool{false, true} {
		t.Run(fmt.Sprintf("own collector %v", own), func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				if own {
					w.MakeZEOLike("b2")
				}
				m, tids := w.withDisabledBackend()
				deleted := storagetest.Transact(t, m, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
					return txn.Delete(t.Context(), 1, tids[2])
				})
				back := storagetest.Transact(t, m, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
					return raidstorage.Undo(t.Context(), txn, deleted)
				})
				<-time.After(time.Minute) // simulated time
				w.MustCommit(m, 2, storagetest.Pickled("later"))
				mustPack(t, m, deleted)
				if err := m.Recover(t.Context(), "b2"); own {
					d := mirrorfixture.WantErr[*raidstorage.DifferenceError](t, "Recover", err)
					if d != nil && (d.OID != 1 || d.Serial != tids[2] || d.Others != 0 || d.Hint == "") {
						t.Errorf("the difference is %+v", d)
					}
					w.WantInSync("b1")
					w.Disks[1] = memstorage.New("b2")
					if err := m.RecoverWith(t.Context(), "b2", raidstorage.RecoverOptions{Full: true}); err != nil {
						t.Fatal(err)
					}
				} else if err != nil {
					t.Fatal(err)
				}
				w.WantInSync("b1", "b2")
				w.wantSameObjects(0, 1, 2)
				for i, s := range w.Disks[:2] {
					_, err := s.LoadBefore(t.Context(), 1, back)
					mirrorfixture.WantErr[*raidstorage.NotFoundError](t, "LoadBefore while it was deleted, of "+mirrorfixture.Name(i), err)
				}
			})
		})
	}
}
