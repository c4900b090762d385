package mirrortests

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// Without rule V3: An undo succeeds on one backend and fails on another.
func TestEmptyBackendGetsEverything(t *testing.T) {
	t.Parallel()
	for _, full := range []bool{false, true} {
		t.Run(fmt.Sprint("full ", full), func(t *testing.T) {
			scenario(t, 3, func(t *testing.T, w *world) {
				m := w.Start()
				w.Fill(m, 100)
				if err := m.Disable(t.Context(), "b2", "new disk"); err != nil {
					t.Fatal(err)
				}
				w.Disks[1] = memstorage.New("b2")
				if err := m.RecoverWith(t.Context(), "b2", raidstorage.RecoverOptions{Full: full}); err != nil {
					t.Fatal(err)
				}
				w.Fill(m, 10)
				w.WantInSync("b1", "b2", "b3")
				w.WantEqual("b1", "b2", "b3")
			})
		})
	}
}

// A recovery copies only what is missing, and compares the tail instead of the whole history.
func TestRecoveryIsIncremental(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		skip := w.skippingClock()
		m := w.Start()
		w.Fill(m, 300)
		if err := m.Disable(t.Context(), "b2", "test"); err != nil {
			t.Fatal(err)
		}
		skip(24 * time.Hour) // the history is a day old
		w.Fill(m, 20)
		source := w.Backend("b1")
		before := count(source, storagetest.CallNext)
		if err := m.Recover(t.Context(), "b2"); err != nil {
			t.Fatal(err)
		}
		restored := map[raidstorage.TID]bool{}
		for _, c := range w.Backend("b2").Calls() {
			if c.Call == storagetest.CallFinish {
				restored[c.TID] = true
			}
		}
		if len(restored) != 20 {
			t.Errorf("%d transactions were copied, 20 were missing", len(restored))
		}
		if read := count(source, storagetest.CallNext) - before; read > 100 {
			t.Errorf("%d transactions were read from the source to copy 20", read)
		}
		w.WantEqual("b1", "b2")
	})
}

func count(f *storagetest.FaultyStorage, call storagetest.Call) (n int) {
	for _, c := range f.Calls() {
		if c.Call == call {
			n++
		}
	}
	return n
}

// The target fails at each copied transaction in turn; none is copied twice.
func TestInterruptedRecoveryResumes(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.Fill(m, 20)
		if err := m.Disable(t.Context(), "b2", "new disk"); err != nil {
			t.Fatal(err)
		}
		w.Disks[1] = memstorage.New("b2")
		inner, failures := w.Disks[1], 0
		w.OnOpen(func(name string, f *storagetest.FaultyStorage) {
			f.Inject(storagetest.Fault{Call: storagetest.CallFinish, After: 2, Times: 1})
		})
		for before := 0; ; failures++ {
			err := m.Recover(t.Context(), "b2")
			if err == nil {
				break
			}
			log, logErr := storagetest.Log(t.Context(), inner.Another("log"))
			if logErr != nil || len(log) <= before && failures > 0 {
				t.Fatalf("no progress: %d transactions, then %d (%v, %v)", before, len(log), err, logErr)
			}
			before = len(log)
		}
		if failures < 5 {
			t.Errorf("the recovery was interrupted %d times only", failures)
		}
		w.WantEqual("b1", "b2")
	})
}

// Without rule V2: The only copy of some transactions is overwritten.
func TestDivergedBackendIsNamedWithTheFirstDifference(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.Config.AutoRecover = raidstorage.AutoRecoverOn
		m := w.Start()
		w.Fill(m, 30)
		if err := m.Disable(t.Context(), "b2", "test"); err != nil {
			t.Fatal(err)
		}
		common := m.Status().LastTID
		intruder := w.MustCommit(w.Disks[1].Another("intruder"), 1, "intruder")
		w.MustCommit(w.Disks[1].Another("intruder"), 1, "intruder again")
		<-time.After(time.Minute)
		w.Fill(m, 5)
		err := m.Recover(t.Context(), "b2")
		diverged, ok := errors.AsType[*raidstorage.DivergedError](err)
		if !ok || diverged.Backend != "b2" || diverged.Common != common || diverged.First != intruder {
			t.Fatalf("got %v, want a *DivergedError of b2, common %v, first %v", err, common, intruder)
		}
		<-time.After(time.Hour) // simulated time; nothing happens automatically
		if got, reason := mirrorfixture.State(m, "b2"); got != raidstorage.StateFailed || !strings.Contains(reason, intruder.String()) {
			t.Errorf("b2 is %v (%s)", got, reason)
		}
		if err := m.RecoverWith(t.Context(), "b2", raidstorage.RecoverOptions{Rollback: true}); err != nil {
			t.Fatal(err)
		}
		w.WantEqual("b1", "b2")
		mirrorfixture.WantData(t, m, 1, string(mustLoad(t, m, 1)))
	})
}

func mustLoad(t *testing.T, s raidstorage.Storage, oid raidstorage.OID) []byte {
	t.Helper()
	rev, err := s.LoadBefore(context.Background(), oid, raidstorage.MaxTID)
	if err != nil {
		t.Fatal(err)
	}
	return rev.Data
}

// A difference in an old transaction is found only by a full comparison.
func TestFullComparisonFindsAnOldDifference(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		skip := w.skippingClock()
		m := w.Start()
		w.Fill(m, 30)
		if err := m.Disable(t.Context(), "b2", "test"); err != nil {
			t.Fatal(err)
		}
		log := w.Log("b2")
		changed := memstorage.New("b2")
		for i, txn := range log {
			meta := raidstorage.Meta{TID: txn.TID, User: []byte(txn.User), Description: []byte(txn.Description), Extension: []byte(txn.Extension)}
			if i == 10 {
				meta.Description = []byte("forged")
			}
			storagetest.Transact(t, changed, meta, func(to raidstorage.Txn) error { return restoreAll(t.Context(), to, w, i) })
		}
		w.Disks[1] = changed
		skip(24 * time.Hour)
		w.Fill(m, 3)
		err := m.RecoverWith(t.Context(), "b2", raidstorage.RecoverOptions{Full: true})
		diverged, ok := errors.AsType[*raidstorage.DivergedError](err)
		if !ok || diverged.First != log[10].TID || diverged.Common != log[9].TID {
			t.Errorf("got %v, want a *DivergedError at %v", err, log[10].TID)
		}
	})
}

// restoreAll restores the records of transaction i of b1.
func restoreAll(ctx context.Context, to raidstorage.Txn, w *world, i int) error {
	n := 0
	for txn, err := range w.Disks[0].Another("source").Iterate(ctx, 0, raidstorage.MaxTID) {
		if err != nil {
			return err
		}
		if n++; n-1 != i {
			continue
		}
		for r, err := range txn.Records {
			if err == nil {
				err = to.Restore(ctx, r)
			}
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// Without rule V4: A concurrent commit is missing from the new backend.
func TestCommitsContinueDuringARecovery(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.Fill(m, 300)
		if err := m.Disable(t.Context(), "b2", "new disk"); err != nil {
			t.Fatal(err)
		}
		w.Disks[1] = memstorage.New("b2")
		done := make(chan error, 1)
		go func() { done <- m.Recover(t.Context(), "b2") }()
		n := 0
		for recovered := false; !recovered; n++ {
			w.MustCommit(m, 1, fmt.Sprint("meanwhile ", n))
			select {
			case err := <-done:
				if err != nil {
					t.Fatal(err)
				}
				recovered = true
			default:
			}
		}
		w.WantInSync("b1", "b2")
		w.WantEqual("b1", "b2")
		if diff := cmp.Diff(fmt.Sprint("meanwhile ", n-1), string(mustLoad(t, m, 1))); diff != "" {
			t.Error(diff)
		}
	})
}

// skippingClock gives the mirror a clock that skip advances. Unlike simulated waiting, skipping
// does not run the health checks of the time in between.
func (w *world) skippingClock() (skip func(time.Duration)) {
	var skipped atomic.Int64
	w.Config.Clock = func() time.Time { return time.Now().Add(time.Duration(skipped.Load())) }
	return func(d time.Duration) { skipped.Add(int64(d)) }
}
