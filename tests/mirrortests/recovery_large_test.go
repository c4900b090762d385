package mirrortests

import (
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// many commits one transaction of n objects.
func (w *world) many(m raidstorage.Storage, n int) {
	w.T.Helper()
	storagetest.Transact(w.T, m, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
		for i := range n {
			if err := txn.Store(w.T.Context(), raidstorage.OID(i+10), 0, []byte("one of many")); err != nil {
				return err
			}
		}
		return nil
	})
}

// slow delays each record that is restored to a newly opened backend.
func (w *world) slow(each time.Duration) {
	w.OnOpen(func(name string, f *storagetest.FaultyStorage) {
		f.Inject(storagetest.Fault{Call: storagetest.CallRestore, Kind: storagetest.Observe, Delay: each})
	})
}

// The timeout applies only to a backend that makes no progress.
func TestALargeTransactionIsRecovered(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.many(m, 1000)
		w.slow(mirrorfixture.VoteTimeout / 100)
		w.replace(m, "b2")
		if err := m.Recover(t.Context(), "b2"); err != nil {
			t.Fatal(err)
		}
		w.WantEqual("b1", "b2")
	})
}

// The same holds at startup, when one backend lacks the transaction.
func TestALargeTransactionIsRolledForward(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.MustCommit(m, 1, "before")
		if err := m.Close(); err != nil {
			t.Fatal(err)
		}
		w.many(w.Disks[0], 1000)
		w.slow(mirrorfixture.VoteTimeout / 100)
		w.Start()
		w.WantEqual("b1", "b2")
		w.WantInSync("b1", "b2")
	})
}

// Startup reports progress to its caller while it copies a large transaction.
func TestStartupReportsProgressWhileCopyingALargeTransaction(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.MustCommit(m, 1, "before")
		if err := m.Close(); err != nil {
			t.Fatal(err)
		}
		w.many(w.Disks[0], 1000)
		w.slow(mirrorfixture.VoteTimeout / 100)
		last, longest := time.Now(), time.Duration(0)
		m, err := raidstorage.Open(opening.ForMirror(t.Context(), true, func() {
			longest, last = max(longest, time.Since(last)), time.Now()
		}), w.Config)
		if err != nil {
			t.Fatal(err)
		}
		defer m.Close()
		if longest == 0 || longest > mirrorfixture.VoteTimeout {
			t.Errorf("there was no sign for %v", longest)
		}
	})
}
