package mirrortests

import (
	"errors"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// After the cut, an undo at or before the pack time is refused, even if the backends would allow it
// and even after a restart (rule K5).
//
// Without rule K5: Backends answer an undo differently.
func TestK5UndoBeforeThePackTimeIsRefused(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		tids := w.tree(m)
		for _, b := range []string{"b1", "b2"} {
			w.Backend(b).Inject(storagetest.Fault{Call: storagetest.CallSwitch})
		}
		if err := m.Pack(t.Context(), raidstorage.PackOptions{Through: tids[1], GC: true}); !errors.Is(err, storagetest.ErrInjected) {
			t.Errorf("Pack: got %v, want the backends' error", err)
		}
		undo := func(tid raidstorage.TID) error {
			txn, err := m.Begin(t.Context(), raidstorage.Meta{})
			if err != nil {
				t.Fatal(err)
			}
			defer txn.Abort(t.Context())
			if err := raidstorage.Undo(t.Context(), txn, tid); err != nil {
				t.Fatal(err)
			}
			_, err = txn.Vote(t.Context())
			return err
		}
		check := func() {
			t.Helper()
			if got := mirrorfixture.WantErr[*raidstorage.UndoError](t, "undo", undo(tids[1])); got.TID != tids[1] {
				t.Errorf("the error is about %v", got.TID)
			}
			infos, err := m.UndoLog(t.Context(), 0, 10, nil)
			if err != nil || len(infos) != 1 || infos[0].TID != tids[2] {
				t.Errorf("the undo log is %v, %v, want %v only", infos, err, tids[2])
			}
		}
		check()
		m.Close()
		m = w.Start()
		check()
		w.WantInSync("b1", "b2")
		mirrorfixture.WantErr[*raidstorage.UndoError](t, "undo while the pack has not succeeded", undo(tids[2]))
		mustPack(t, m, tids[1])
		asked := count(w.Backend("b1"), storagetest.CallUndo)
		check()
		if got := count(w.Backend("b1"), storagetest.CallUndo); got != asked {
			t.Error("the backends were asked to undo what the mirror refuses")
		}
		if err := undo(tids[2]); err != nil {
			t.Errorf("undo of what is later than the pack: %v", err)
		}
	})
}

// ZEO servers follow an undo that references an object again, so such an undo does not prevent a
// pack.
func TestUndoThatRelinksAnObjectDoesNotPreventAMixedPack(t *testing.T) {
	t.Parallel()
	mixed(t, func(t *testing.T, w *world) {
		m := w.Start()
		w.MustCommit(m, 21, storagetest.Pickled("grandchild"))
		w.MustCommit(m, 20, storagetest.Pickled("child", 21))
		w.MustCommit(m, 0, storagetest.Pickled("root", 20))
		unlink := w.MustCommit(m, 0, storagetest.Pickled("root without a child"))
		w.wait(m)
		undoTransaction(t, m, unlink)
		w.wait(m)
		mustPack(t, m, unlink)
		for i, s := range w.Disks {
			mirrorfixture.WantData(t, s, 21, storagetest.Pickled("grandchild"))
			if t.Failed() {
				t.Errorf("that was b%d", i+1)
			}
		}
		w.wantObjectsAlike("b1", "b2")
		w.wantPacked(unlink)
	})
}

// An undo while the backends prepare may change which references a ZEO server follows, so the
// garbage is determined again.
func TestUndoDuringAMixedPackRedeterminesTheGarbage(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.MakeZEOLike("b2")
		w.Config.WriteQuorum, w.Config.StartQuorum = 2, 2
		m := w.Start()
		w.MustCommit(m, 21, storagetest.Pickled("grandchild"))
		w.MustCommit(m, 20, storagetest.Pickled("child", 21))
		w.MustCommit(m, 0, storagetest.Pickled("root", 20))
		unlink := w.MustCommit(m, 0, storagetest.Pickled("root without a child"))
		w.wait(m)
		undoTransaction(t, m, unlink)
		again := w.MustCommit(m, 20, storagetest.Pickled("child again", 21))
		w.wait(m)
		w.observe("b1", storagetest.CallStagePack, func() { undoTransaction(t, m, again) })
		epoch := w.Record().Epoch
		err := m.Pack(t.Context(), raidstorage.PackOptions{Through: unlink, GC: true})
		w.wantRefused(m, err, 21, epoch)
		if n := count(w.Backend("b1"), storagetest.CallFindGarbage); n != 2 {
			t.Errorf("the garbage was found %d times", n)
		}
		w.wait(m)
		mustPack(t, m, raidstorage.MaxTID)
		w.wantObjectsAlike("b1", "b2")
		mirrorfixture.WantData(t, m, 21, storagetest.Pickled("grandchild"))
	})
}

// The finder reports the relinked objects before it asks for the cut, at which undos are otherwise noticed.
func TestUndoThatRelinksGarbageDuringAMixedPackDoesNotPreventIt(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.MakeZEOLike("b2")
		w.Config.WriteQuorum, w.Config.StartQuorum = 2, 2
		m := w.Start()
		w.MustCommit(m, 20, storagetest.Pickled("child"))
		w.MustCommit(m, 0, storagetest.Pickled("root", 20))
		unlink := w.MustCommit(m, 0, storagetest.Pickled("root without a child"))
		w.observe("b1", storagetest.CallStagePack, func() { undoTransaction(t, m, unlink) })
		mustPack(t, m, unlink)
		w.wantObjectsAlike("b1", "b2")
		w.wantPacked(unlink)
		mirrorfixture.WantData(t, m, 20, storagetest.Pickled("child"))
	})
}

// Undos during every attempt do not make a pack fail, because the last attempt refuses them.
func TestMixedPackSucceedsDespiteUndosInEveryAttempt(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.MakeZEOLike("b2")
		w.Config.WriteQuorum, w.Config.StartQuorum = 2, 2
		m := w.Start()
		w.tree(m)
		last := w.wait(m)
		var answers []error
		undo := func() error {
			txn, err := m.Begin(t.Context(), raidstorage.Meta{})
			if err != nil {
				return err
			}
			defer txn.Abort(t.Context())
			if err := raidstorage.Undo(t.Context(), txn, last); err != nil {
				return err
			}
			if _, err := txn.Vote(t.Context()); err != nil {
				return err
			}
			last, err = txn.Finish(t.Context())
			return err
		}
		w.Backend("b1").Inject(storagetest.Fault{Call: storagetest.CallStagePack, Kind: storagetest.Observe, Hook: func() {
			answers = append(answers, undo())
		}})
		through := last - 1
		mustPack(t, m, through)
		if len(answers) != 4 || answers[0] != nil || answers[1] != nil || answers[2] != nil {
			t.Fatalf("the undos: %v", answers)
		}
		mirrorfixture.WantErr[*raidstorage.UndoError](t, "an undo in the last attempt", answers[3])
		if horizon := w.Record().PackHorizon; horizon > through {
			t.Errorf("the pack was to %v, and not to later than %v", horizon, through)
		}
		w.wantPacked(w.Record().PackHorizon)
		w.WantEqual("b1", "b2")
		if err := undo(); err != nil {
			t.Errorf("an undo after the pack: %v", err)
		}
	})
}

// An undo that is aborted after its vote has changed nothing, and does not obstruct a pack.
func TestAbortedUndoDoesNotObstructAPack(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.MakeZEOLike("b2")
		w.Config.WriteQuorum, w.Config.StartQuorum = 2, 2
		m := w.Start()
		w.tree(m)
		last := w.wait(m)
		txn, err := m.Begin(t.Context(), raidstorage.Meta{})
		if err == nil {
			err = raidstorage.Undo(t.Context(), txn, last)
		}
		if err == nil {
			_, err = txn.Vote(t.Context())
		}
		if err = errors.Join(err, txn.Abort(t.Context())); err != nil {
			t.Fatal(err)
		}
		mustPack(t, m, last-1)
		w.wantPacked(w.Record().PackHorizon)
	})
}
