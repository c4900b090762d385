package mirrortests

import (
	"errors"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// With a write quorum of one, the only surviving in-sync backend serves after a crash, because it
// has every acknowledged transaction (rule P1). A stale backend does not serve.
//
// Without rule C4: After a crash, the failed backend is the only one available. It is still in I,
// but lacks an acknowledged transaction.
func TestOnlyInSyncBackendsServeAfterACrash(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.MustCommit(m, 1, "before")
		w.Backend("b1").CutOff()
		w.MustCommit(m, 1, "after")
		w.WantInSync("b2")
		w.Crash(m)
		w.SetDown(true, "b2")
		_, err := raidstorage.Open(t.Context(), w.Config)
		start, ok := errors.AsType[*raidstorage.StartError](err)
		if !ok || !strings.Contains(start.Backends["b1"], "not in sync") || !strings.Contains(start.Backends["b2"], mirrorfixture.ErrDown.Error()) {
			t.Fatalf("start with only the stale backend: got %v, want a *StartError with the reason for each backend", err)
		}
		w.Config.Force = []string{"b1"} // the operator discards what only b2 holds
		m = w.Start()
		mirrorfixture.WantData(t, m, 1, "before")
		record, _ := w.Register.Stored.Load(t.Context())
		if !strings.Contains(record.Reason, "forced") {
			t.Errorf("the membership record's reason is %q, want it to mention the forced start", record.Reason)
		}
	})
}

// The process crashes while it adds a recovered backend to the record, and the update arrives after
// the restart (rules F3 and M4).
//
// Without rule S1: A delayed update from a dead predecessor adds a backend that lacks commits.
func TestLateMembershipUpdateOfADeadProcessHasNoEffect(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.Backend("b2").CutOff()
		w.MustCommit(m, 1, "a")
		w.WantInSync("b1")
		w.Register.On(func(raidstorage.Membership) mirrorfixture.RegisterFault { return mirrorfixture.RegisterIsLate })
		if err := m.Recover(t.Context(), "b2"); err == nil {
			t.Fatal("Recover succeeded, although the membership record was not updated")
		}
		w.Crash(m)
		m = w.Start()
		w.Backend("b2").Inject(storagetest.Fault{Kind: storagetest.Fail}) // b2 receives nothing more
		for _, err := range w.Register.Deliver() {
			if _, ok := errors.AsType[*raidstorage.EpochError](err); !ok {
				t.Fatalf("the late change: got %v, want *EpochError", err)
			}
		}
		w.WantInSync("b1")
		w.MustCommit(m, 1, "b")
		w.Crash(m)
		w.SetDown(true, "b1")
		if _, err := raidstorage.Open(t.Context(), w.Config); err == nil {
			t.Error("a backend serves that lacks an acknowledged transaction")
		}
	})
}

// The update that adds b2 is delayed within a live process, and a commit proceeds without b2 (rule
// M4).
//
// Without rule M4: The delayed update reverts the next one.
func TestLateMembershipUpdateOfALiveProcessHasNoEffect(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.Backend("b2").CutOff()
		w.MustCommit(m, 1, "a")
		w.Register.On(func(next raidstorage.Membership) mirrorfixture.RegisterFault {
			if len(next.InSync) == 2 {
				return mirrorfixture.RegisterIsLate
			}
			return mirrorfixture.RegisterWorks
		})
		if err := m.Recover(t.Context(), "b2"); err == nil {
			t.Fatal("Recover succeeded, although the membership record was not updated")
		}
		w.MustCommit(m, 1, "b")
		w.Register.On(nil)
		for _, err := range w.Register.Deliver() {
			if _, ok := errors.AsType[*raidstorage.EpochError](err); !ok {
				t.Fatalf("the late change: got %v, want *EpochError", err)
			}
		}
		w.WantInSync("b1")
	})
}
