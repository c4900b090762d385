package mirrortests

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/mirrortest"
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

// slow has each backend that is opened need a while for each record that it is given.
func (w *world) slow(each time.Duration) {
	w.OnOpen(func(name string, f *storagetest.FaultyStorage) {
		f.Inject(storagetest.Fault{Call: storagetest.CallRestore, Kind: storagetest.Observe, Delay: each})
	})
}

// TestALargeTransactionIsRecovered: the deadline is for a member that makes no progress.
func TestALargeTransactionIsRecovered(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.many(m, 1000)
		w.slow(mirrortest.VoteTimeout / 100)
		w.replace(m, "b2")
		if err := m.Recover(t.Context(), "b2"); err != nil {
			t.Fatal(err)
		}
		w.WantEqual("b1", "b2")
	})
}

// TestALargeTransactionIsRolledForward: so it is at a start, where one had not got it yet.
func TestALargeTransactionIsRolledForward(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.MustCommit(m, 1, "before")
		if err := m.Close(); err != nil {
			t.Fatal(err)
		}
		w.many(w.Disks[0], 1000)
		w.slow(mirrortest.VoteTimeout / 100)
		w.Start()
		w.WantEqual("b1", "b2")
		w.WantInSync("b1", "b2")
	})
}

// begins counts how often the logs of backends are begun to be read, which takes a second
// each time: a server of Python's walks through its file.
func (w *world) begins(names ...string) (began func() int) {
	var n atomic.Int64
	for _, name := range names {
		w.Backend(name).Inject(storagetest.Fault{Call: storagetest.CallIterate, Kind: storagetest.Observe, Delay: time.Second, Hook: func() { n.Add(1) }})
	}
	return func() int { return int(n.Load()) }
}

// fewBegins is more than it takes, and less than once for each chunk.
const fewBegins = 12

func TestARecoveryDoesNotBeginAnewWithEachChunk(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		m := w.Start()
		for range 256 * 2 * fewBegins {
			w.MustCommit(m, 1, "x")
		}
		w.replace(m, "b3")
		began := w.begins("b1", "b2")
		if err := m.Recover(t.Context(), "b3"); err != nil {
			t.Fatal(err)
		}
		w.WantEqual("b1", "b2", "b3")
		if n := began(); n > fewBegins {
			t.Errorf("logs were begun %d times", n)
		}
	})
}

func TestAFollowerDoesNotBeginAnewWithEachBatch(t *testing.T) {
	following(t, 2, func(t *testing.T, w *world, async string) {
		m := w.Start()
		w.MustCommit(m, 1, "x")
		synctest.Wait()
		w.SetDown(true, async)
		w.Backend(async).CutOff()
		for range 64 * 2 * fewBegins {
			w.MustCommit(m, 1, "x")
		}
		began := w.begins("b1", "b2")
		w.SetDown(false, async)
		time.Sleep(time.Minute)
		w.WantEqual("b1", "b2", async)
		if n := began(); n > fewBegins {
			t.Errorf("logs were begun %d times", n)
		}
	})
}

// TestALargeTransactionIsAStartThatGoesOn: who waits for the start hears of each step.
func TestALargeTransactionIsAStartThatGoesOn(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.MustCommit(m, 1, "before")
		if err := m.Close(); err != nil {
			t.Fatal(err)
		}
		w.many(w.Disks[0], 1000)
		w.slow(mirrortest.VoteTimeout / 100)
		last, longest := time.Now(), time.Duration(0)
		m, err := raidstorage.Open(raidstorage.ForOpening(t.Context(), true, func() {
			longest, last = max(longest, time.Since(last)), time.Now()
		}), w.Config)
		if err != nil {
			t.Fatal(err)
		}
		defer m.Close()
		if longest == 0 || longest > mirrortest.VoteTimeout {
			t.Errorf("there was no sign for %v", longest)
		}
	})
}
