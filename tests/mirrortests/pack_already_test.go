package mirrortests

import (
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// As in Python, a pack to a time before the last pack does nothing, even if the references that led
// to an object at that time are gone.
func TestMixedPackToBeforeTheLastPackDoesNothing(t *testing.T) {
	t.Parallel()
	mixed(t, func(t *testing.T, w *world) {
		m := w.Start()
		tids := w.tree(m)
		w.MustCommit(m, 0, storagetest.Pickled("root again", 1))
		w.wait(m)
		mustPack(t, m, raidstorage.MaxTID)
		horizon, epoch := w.Record().PackHorizon, w.Record().Epoch
		for _, through := range tids {
			mustPack(t, m, through)
			w.wantPacked(horizon)
			w.WantEqual("b1", "b2")
		}
		if r := w.Record(); r.Epoch != epoch {
			t.Errorf("the record was written: %+v", r)
		}
	})
}

// wantGarbageUnpredictable checks that a pack was refused because the garbage of b2 cannot be
// predicted, and that nothing has changed.
func (w *world) wantGarbageUnpredictable(err error, before raidstorage.Membership) {
	w.T.Helper()
	if invalid := mirrorfixture.WantErr[*raidstorage.InvalidError](w.T, "Pack", err); !strings.Contains(invalid.Reason, "the garbage of backend b2") {
		w.T.Errorf("the error does not name b2: %v", err)
	}
	synctest.Wait()
	if r := w.Record(); r.Epoch != before.Epoch || r.Lock != nil || r.Unfinished != nil {
		w.T.Errorf("the record is %+v, it was %+v", r, before)
	}
}

// A packed backend no longer knows what was reachable before its pack time. An unpacked backend
// that finds its own garbage is therefore not packed to such a time.
func TestUnpackedZEOBackendIsNotPackedToBeforeTheLastPack(t *testing.T) {
	t.Parallel()
	mixed(t, func(t *testing.T, w *world) {
		m := w.Start()
		tids := w.tree(m)
		w.MustCommit(m, 0, storagetest.Pickled("root again", 1))
		w.wait(m)
		w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallPack, Times: 1})
		if err := m.Pack(t.Context(), raidstorage.PackOptions{Through: raidstorage.MaxTID, GC: true}); err == nil {
			t.Fatal("the pack of b2 did not fail")
		}
		synctest.Wait()
		before := w.Record()
		w.wantGarbageUnpredictable(m.Pack(t.Context(), raidstorage.PackOptions{Through: tids[0], GC: true}), before)
		mustPack(t, m, before.PackHorizon)
		w.wantPacked(before.PackHorizon)
		w.WantEqual("b1", "b2")
	})
}

// An external pack counts too: an object that was referenced again before b1 alone was packed stays
// on b2.
func TestPackToBeforeAnExternalPackKeepsRelinkedObjects(t *testing.T) {
	t.Parallel()
	mixed(t, func(t *testing.T, w *world) {
		m := w.Start()
		through := w.tree(m)[2] // 10 and 11 are garbage
		w.wait(m)
		w.MustCommit(m, 0, storagetest.Pickled("root", 1, 10))
		linked := w.wait(m)
		w.packExternally(0, raidstorage.PackOptions{Through: linked})
		last := w.wait(m)
		w.wantGarbageUnpredictable(m.Pack(t.Context(), raidstorage.PackOptions{Through: through, GC: true}), w.Record())
		for _, oid := range []raidstorage.OID{10, 11} {
			if _, err := w.Backend("b2").LoadBefore(t.Context(), oid, raidstorage.MaxTID); err != nil {
				t.Errorf("object %v at b2: %v", oid, err)
			}
		}
		mustPack(t, m, last)
		w.WantEqual("b1", "b2")
	})
}

// The files of an idle mirror were packed externally to the last transaction. A pack to the current
// time packs the ZEO servers just as far.
func TestPackToNowPacksZEOBackendsAsFarAsExternallyPackedFiles(t *testing.T) {
	t.Parallel()
	mixed(t, func(t *testing.T, w *world) {
		m := w.Start()
		w.tree(m)
		last := w.wait(m)
		w.packExternally(0, raidstorage.PackOptions{Through: last})
		mustPack(t, m, raidstorage.MaxTID)
		if horizon := w.Record().PackHorizon; horizon < last {
			t.Errorf("the mirror was packed to %v, before the last transaction %v", horizon, last)
		}
		w.wantPacked(w.Record().PackHorizon)
		w.WantEqual("b1", "b2")
	})
}

// Of two native backends, the one that was not packed determines the garbage.
func TestUnpackedBackendDeterminesTheGarbage(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		tids := w.tree(m)
		w.MustCommit(m, 0, storagetest.Pickled("root again", 1))
		w.packExternally(0, raidstorage.PackOptions{Through: w.wait(m)})
		w.wait(m)
		estimate, err := m.EstimatePack(t.Context(), raidstorage.PackOptions{Through: tids[0], GC: true})
		if err != nil || estimate.Objects != 2 {
			t.Errorf("EstimatePack returned %+v, %v; want 2 objects", estimate, err)
		}
		mustPack(t, m, tids[0])
		for _, name := range []string{"b1", "b2"} {
			if _, err := w.Backend(name).LoadBefore(t.Context(), 11, raidstorage.MaxTID); raidstorage.Classify(err) != raidstorage.ClassAnswer {
				t.Errorf("%s still has garbage: %v", name, err)
			}
		}
	})
}

// Two backends that missed a pack hold different revisions of an object that it removed. That is
// not damage, whichever other backends are available.
func TestVerifyIgnoresGarbageOnBackendsThatMissedAPack(t *testing.T) {
	t.Parallel()
	for what, c := range map[string]struct {
		before func(w *world, m *raidstorage.Mirror)
		known  bool
	}{
		"all backends respond": {func(*world, *raidstorage.Mirror) {}, true},
		"the packed backend is not in sync": {func(w *world, m *raidstorage.Mirror) {
			if err := m.Disable(w.T.Context(), "b1", "test"); err != nil {
				w.T.Fatal(err)
			}
		}, false},
		"the packed backend cannot be read": {func(w *world, m *raidstorage.Mirror) {
			w.Backend("b1").Inject(storagetest.Fault{Call: storagetest.CallLoad, Kind: storagetest.Fail, Times: 1000})
		}, false},
		"all backends missed the last pack": {func(w *world, m *raidstorage.Mirror) {
			w.wait(m)
			w.Backend("b1").Inject(storagetest.Fault{Call: storagetest.CallSwitch, Times: 1})
			for _, name := range []string{"b2", "b3", "b4"} {
				w.Backend(name).Inject(storagetest.Fault{Call: storagetest.CallPack, Times: 1})
			}
			if err := m.Pack(w.T.Context(), raidstorage.PackOptions{Through: raidstorage.MaxTID, GC: true}); err == nil {
				w.T.Fatal("the pack has not failed")
			}
		}, false},
	} {
		t.Run(what, func(t *testing.T) {
			scenario(t, 4, func(t *testing.T, w *world) {
				m := w.withMissedPack()
				c.before(w, m)
				report := verify(t, m, raidstorage.VerifyOptions{})
				if len(report.Wrong) > 0 || len(report.Degraded) > 0 || c.known != (report.Findings == 0) {
					t.Errorf("the report is %+v", report)
				}
				if r := w.Record(); !slices.Contains(r.InSync, "b2") || !slices.Contains(r.InSync, "b3") {
					t.Errorf("in sync are %v", r.InSync)
				}
			})
		})
	}
}

// withMissedPack returns a mirror of four backends. A pack has removed an object from b1, and b3 holds
// a different revision of it than b2 and b4.
func (w *world) withMissedPack() *raidstorage.Mirror {
	w.T.Helper()
	w.MakeZEOLike("b2", "b3", "b4")
	w.Config.WriteQuorum, w.Config.StartQuorum = 1, 1
	w.Config.AutoRecover = raidstorage.AutoRecoverOff
	m := w.Start()
	w.MustCommit(m, 0, storagetest.Pickled("root"))
	w.MustCommit(m, 66, storagetest.Pickled("garbage"))
	w.wait(m)
	disable := func(name string) {
		if err := m.Disable(w.T.Context(), name, "test"); err != nil {
			w.T.Fatal(err)
		}
	}
	disable("b3")
	w.MustCommit(m, 66, storagetest.Pickled("garbage again"))
	disable("b2")
	disable("b4")
	mustPack(w.T, m, raidstorage.MaxTID)
	for _, name := range []string{"b2", "b3", "b4"} {
		if err := m.Recover(w.T.Context(), name); err != nil {
			w.T.Fatal(err)
		}
	}
	if r := w.Record(); !slices.Equal(slices.Sorted(slices.Values(r.Unpacked)), []string{"b2", "b3", "b4"}) {
		w.T.Fatalf("unpacked are %v", r.Unpacked)
	}
	return m
}

// The next pack makes the backends equal.
func TestNextPackEqualizesBackendsThatMissedAPack(t *testing.T) {
	scenario(t, 4, func(t *testing.T, w *world) {
		m := w.withMissedPack()
		w.wait(m)
		mustPack(t, m, raidstorage.MaxTID)
		w.wantPacked(w.Record().PackHorizon)
		w.WantEqual("b1", "b2", "b3", "b4")
	})
}

// Losing data that the others still hold is damage, even on a backend that missed a pack.
func TestVerifyFindsLossOnABackendThatMissedAPack(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		m := w.Start()
		tids := w.tree(m)
		w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallSwitch, Times: 1})
		if err := m.Pack(t.Context(), raidstorage.PackOptions{Through: tids[2]}); err == nil {
			t.Fatal("the pack of b2 did not fail")
		}
		m.Close()
		w.forge(1, 5, func(txn *storagetest.LogTransaction) { txn.Records = nil })
		m = w.Start()
		report := verify(t, m, raidstorage.VerifyOptions{})
		missing := slices.ContainsFunc(report.Listed, func(f raidstorage.Finding) bool { return f.Kind == raidstorage.FindingMissing && f.Wrong })
		if !slices.Equal(report.Degraded, []string{"b2"}) || !missing {
			t.Errorf("the report is %+v", report)
		}
	})
}

// Only the backend that found the garbage knows which references revive it. If that backend fails,
// the garbage is determined again: a backend that was packed earlier lacks part of it, and would
// let the others remove live objects.
func TestGarbageIsRedeterminedIfItsFinderFailsToPrepare(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		w.Config.WriteQuorum = 1
		m := w.Start()
		through := w.tree(m)[2] // 10 and 11 are garbage
		last := w.wait(m)
		w.packExternally(0, raidstorage.PackOptions{Through: last, GC: true})
		w.wait(m)
		w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallStagePack, Times: 1})
		w.observe("b3", storagetest.CallStagePack, func() {
			w.MustCommit(m, 0, storagetest.Pickled("root", 1, 10))
		})
		if err := m.Pack(t.Context(), raidstorage.PackOptions{Through: through, GC: true}); err == nil {
			t.Error("the pack of b2 did not fail")
		}
		if r := w.Record(); r.PackHorizon != through || !slices.Equal(r.Unpacked, []string{"b1", "b2"}) {
			t.Errorf("the record is %+v", r)
		}
		for _, name := range []string{"b2", "b3"} {
			if _, err := w.Backend(name).LoadBefore(t.Context(), 10, raidstorage.MaxTID); err != nil {
				t.Errorf("%s has dropped what was linked again: %v", name, err)
			}
		}
	})
}

// A later external pack of a file makes up for a failed pack. The backends are compared, although
// nothing is left to remove.
func TestExternallyPackedBackendIsComparedAfterAFailedPack(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		through := w.tree(m)[1]
		w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallSwitch, Times: 1})
		if err := m.Pack(t.Context(), raidstorage.PackOptions{Through: through, GC: true}); err == nil {
			t.Fatal("the pack of b2 did not fail")
		}
		last := w.wait(m)
		for i := range 2 {
			w.packExternally(i, raidstorage.PackOptions{Through: last, GC: true})
		}
		w.wait(m)
		mustPack(t, m, through)
		w.wantPacked(through)
	})
}
