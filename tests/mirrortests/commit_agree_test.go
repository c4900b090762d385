package mirrortests

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// Without rule C3: A conflict that only one backend sees is returned to the client, although the
// other backends are right.
func TestContradictingMinorityIsDropped(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		m := w.Start()
		w.MustCommit(m, 1, "x")
		conflict := &raidstorage.ConflictError{OID: 1, Committed: 99}
		w.Backend("b3").Inject(storagetest.Fault{Call: storagetest.CallVote, Err: conflict, Times: 1})
		w.MustCommit(m, 1, "y")
		w.WantInSync("b1", "b2")
		if _, reason := mirrorfixture.State(m, "b3"); !strings.Contains(reason, "contradict") {
			t.Errorf("b3 was dropped because of %q", reason)
		}
		// In the opposite case, one backend accepts what two reject.
		if err := m.Recover(t.Context(), "b3"); err != nil {
			t.Fatal(err)
		}
		for _, name := range []string{"b1", "b2"} {
			w.Backend(name).Inject(storagetest.Fault{Call: storagetest.CallVote, Err: conflict, Times: 1})
		}
		_, err := mirrorfixture.Commit(m, 1, "z")
		mirrorfixture.WantErr[*raidstorage.ConflictError](t, "commit", err)
		w.WantEqual("b1", "b2", "b3")
		mirrorfixture.WantData(t, m, 1, "y")
	})
}

func TestUnanimousRejectionIsReturnedAndDropsNoBackend(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		m := w.Start()
		first := w.MustCommit(m, 1, "x")
		second := w.MustCommit(m, 1, "y")
		txn, _ := m.Begin(t.Context(), raidstorage.Meta{})
		txn.Store(t.Context(), 1, first, []byte("z"))
		_, err := txn.Vote(t.Context())
		conflict, ok := errors.AsType[*raidstorage.ConflictError](err)
		if !ok || *conflict != (raidstorage.ConflictError{OID: 1, Committed: second, Read: first}) {
			t.Errorf("got %v, want a *ConflictError with the facts", err)
		}
		w.WantInSync("b1", "b2", "b3")
		w.MustCommit(m, 2, "goes on")
	})
}

// Rejections of a transaction agree even if they differ in wording or in timing (rule C3).
func TestRejectionsAgreeDespiteDifferentWording(t *testing.T) {
	t.Parallel()
	conflict := &raidstorage.ConflictError{OID: 1, Committed: 20, Read: 10}
	for what, c := range map[string]struct {
		at1, at2 storagetest.Call
		b1, b2   error
	}{
		"a conflict reported at the store and at the vote": {storagetest.CallVote, storagetest.CallStore, conflict, conflict},
		"a conflict and a read conflict": {storagetest.CallVote, storagetest.CallVote, conflict,
			&raidstorage.ReadConflictError{OID: 1, Committed: 20, Read: 10}},
		"an undo that is refused for two reasons": {storagetest.CallVote, storagetest.CallVote,
			&raidstorage.UndoError{TID: 5, Reason: "it is packed"}, &raidstorage.UndoError{TID: 5, Reason: "there is no such transaction"}},
		"a limit with different error messages": {storagetest.CallStore, storagetest.CallVote,
			&raidstorage.InvalidError{Op: "store", Reason: "too long"}, &raidstorage.InvalidError{Op: "vote", Reason: "over 256 TiB"}},
	} {
		t.Run(what, func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				m := w.Start()
				w.MustCommit(m, 1, "one")
				w.Backend("b1").Inject(storagetest.Fault{Call: c.at1, Times: 1, Err: c.b1})
				w.Backend("b2").Inject(storagetest.Fault{Call: c.at2, Times: 1, Err: c.b2})
				if _, err := mirrorfixture.Commit(m, 2, "refused"); !errors.Is(err, c.b1) && !errors.Is(err, c.b2) {
					t.Errorf("got %v, want the error of one of the backends", err)
				}
				w.MustCommit(m, 2, "another")
				w.WantInSync("b1", "b2")
				w.WantEqual("b1", "b2")
			})
		})
	}
}

// A backend that refuses to take part while the others vote leaves the in-sync set (rules C3 and
// C4).
func TestBackendThatRefusesWhatOthersAcceptIsDropped(t *testing.T) {
	t.Parallel()
	for what, refusal := range map[string]error{
		"read-only":   &raidstorage.ReadOnlyError{Storage: "b2", Reason: "a write failed"},
		"unavailable": &raidstorage.UnavailableError{InSync: 1, Need: 2},
		"full":        &raidstorage.InvalidError{Op: "vote", Reason: "the file would exceed 256 TiB"},
	} {
		t.Run(what, func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				m := w.Start()
				w.MustCommit(m, 1, "one")
				w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallBegin, Err: refusal})
				w.wantInSyncLogsEndAt(w.MustCommit(m, 2, "two"))
				w.WantInSync("b1")
				if err := m.Recover(t.Context(), "b2"); err != nil {
					t.Errorf("Recover: %v", err)
				}
				w.WantInSync("b1", "b2")
				w.WantEqual("b1", "b2")
			})
		})
	}
}

// When two backends disagree, their logs show which one is wrong (rule C4).
func TestContradictionOfTwoBackendsIsDecidedByTheLog(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.MustCommit(m, 1, "x")
		// The index of b2 has lost the object, so b2 rejects what b1 accepts, although its own log
		// has the record.
		lost := &raidstorage.NotFoundError{OID: 1}
		w.Backend("b2").Inject(
			storagetest.Fault{Call: storagetest.CallVote, Err: lost, Times: 1},
			storagetest.Fault{Call: storagetest.CallLoad, Err: lost})
		txn, _ := m.Begin(t.Context(), raidstorage.Meta{})
		last, _ := m.LastTID(t.Context())
		txn.CheckCurrent(t.Context(), 1, last)
		txn.Store(t.Context(), 2, 0, []byte("y"))
		if _, err := txn.Vote(t.Context()); err != nil {
			t.Fatalf("vote: %v", err)
		}
		if _, err := txn.Finish(t.Context()); err != nil {
			t.Fatalf("finish: %v", err)
		}
		w.WantInSync("b1")
		mirrorfixture.WantData(t, m, 2, "y")
	})
}

// When two backends disagree about an undo, the objects of the undone transaction show which one is
// wrong (rule C4).
func TestUndoThatOneBackendRefusesIsDecidedByTheLog(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.MustCommit(m, 1, "one")
		second := w.MustCommit(m, 1, "two")
		// The index of b2 has lost an object that its log contains.
		w.Backend("b2").Inject(
			storagetest.Fault{Call: storagetest.CallVote, Err: &raidstorage.UndoError{TID: second, OID: 1, Reason: "it changed"}, Times: 1},
			storagetest.Fault{Call: storagetest.CallLoad, Err: &raidstorage.NotFoundError{OID: 1}})
		storagetest.Transact(t, m, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
			return raidstorage.Undo(t.Context(), txn, second)
		})
		w.WantInSync("b1")
		mirrorfixture.WantData(t, m, 1, "one")
	})
}

func TestUndecidableContradictionStopsCommitsUntilTheOperatorDecides(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.MustCommit(m, 1, "x")
		w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallVote, Err: &raidstorage.ConflictError{OID: 1, Committed: 99}})
		for range 2 {
			_, err := mirrorfixture.Commit(m, 1, "y")
			contradiction, ok := errors.AsType[*raidstorage.ContradictionError](err)
			if !ok || len(contradiction.Answers) != 2 {
				t.Fatalf("got %v, want a *ContradictionError with both answers", err)
			}
		}
		if s := m.Status(); s.Condition != raidstorage.Failed || !strings.Contains(s.Reason, "contradict") {
			t.Errorf("status is %v (%s)", s.Condition, s.Reason)
		}
		mirrorfixture.WantData(t, m, 1, "x") // reads continue
		if err := m.Disable(t.Context(), "b2", "it lies"); err != nil {
			t.Fatal(err)
		}
		w.MustCommit(m, 1, "y")
		w.WantInSync("b1")
	})
}

// With two backends and a write quorum of two, the backend that the operator disables is recovered
// from the other.
func TestOperatorSettlesAContradictionAlsoWhereEveryCopyIsNeeded(t *testing.T) {
	t.Parallel()
	for _, liar := range []string{"b1", "b2"} {
		t.Run(fmt.Sprint(liar, " is taken out"), func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				w.Config.WriteQuorum = 2
				m := w.Start()
				w.MustCommit(m, 1, "one")
				w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallVote, Times: 1, Err: &raidstorage.ConflictError{OID: 2, Committed: 99}})
				for range 2 {
					_, err := mirrorfixture.Commit(m, 2, "x")
					mirrorfixture.WantErr[*raidstorage.ContradictionError](t, "commit", err)
				}
				if err := m.Disable(t.Context(), liar, "it lies"); err != nil {
					t.Errorf("Disable: %v", err)
				}
				_, err := mirrorfixture.Commit(m, 2, "x")
				mirrorfixture.WantErr[*raidstorage.UnavailableError](t, "commit with one copy of two", err)
				if err := m.Recover(t.Context(), liar); err != nil {
					t.Errorf("Recover: %v", err)
				}
				w.MustCommit(m, 2, "y")
				w.WantInSync("b1", "b2")
				w.WantEqual("b1", "b2")
			})
		})
	}
}

// The operator must disable one of the backends that contradict each other.
func TestDisablingAnUninvolvedBackendSettlesNoContradiction(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		w.Config.WriteQuorum = 1
		m := w.Start()
		w.MustCommit(m, 1, "one")
		w.Backend("b3").CutOff()
		w.MustCommit(m, 1, "two")
		w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallVote, Times: 1, Err: &raidstorage.ConflictError{OID: 2, Committed: 99}})
		_, err := mirrorfixture.Commit(m, 2, "x")
		mirrorfixture.WantErr[*raidstorage.ContradictionError](t, "commit", err)
		if err := m.Disable(t.Context(), "b3", "it has no part in it"); err != nil {
			t.Errorf("Disable b3: %v", err)
		}
		_, err = mirrorfixture.Commit(m, 2, "x")
		mirrorfixture.WantErr[*raidstorage.ContradictionError](t, "commit with b3 disabled", err)
		if err := m.Disable(t.Context(), "b2", "it lies"); err != nil {
			t.Errorf("Disable b2: %v", err)
		}
		w.MustCommit(m, 2, "x")
		w.WantInSync("b1")
	})
}
