package mirrortests

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestOrdinaryRecoveriesRaiseNoWarning(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		recoverQuietly := func(what string) {
			t.Helper()
			if err := m.Recover(t.Context(), "b2"); err != nil || len(m.Status().Warnings) > 0 {
				t.Errorf("%s: %v, warnings %v", what, err, m.Status().Warnings)
			}
		}
		w.Fill(m, 20)
		w.Backend("b2").CutOff()
		w.MustCommit(m, 1, "missed")
		recoverQuietly("a backend that fell behind")

		m.Close()
		w.swapInEmptyDisk(1)
		m = w.Start()
		w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallVote, Kind: storagetest.Fail, After: 5})
		if err := m.Recover(t.Context(), "b2"); err == nil || len(w.Log("b2")) == 0 || len(m.Status().Warnings) > 0 {
			t.Fatalf("filling a new disk was to fail halfway: %v, warnings %v", err, m.Status().Warnings)
		}
		m.Close()
		m = w.Start()
		recoverQuietly("a new disk that was partly filled")
	})
}

// Nothing is in flight at a clean shutdown, so nothing that a backend holds then is truncated
// automatically, not even a transaction that is too large to fingerprint (rule V12).
func TestTransactionsAcknowledgedBeforeAShutdownAreNotCut(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.Config.AutoRecover, w.Config.Membership = raidstorage.AutoRecoverOn, &raidstorage.MemoryRegister{} // this store keeps checkpoints
		m := w.Start()
		w.MustCommit(m, 1, "small")
		backup := w.snapshot(0)
		large := storagetest.Transact(t, m, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
			return txn.Store(t.Context(), 2, 0, make([]byte, 2<<20))
		})
		m.Close()
		w.Disks[0] = backup
		w.SetDown(true, "b2")
		m, err := raidstorage.Open(t.Context(), w.Config)
		w.SetDown(false, "b2")
		if err == nil {
			t.Error("the mirror starts without an acknowledged transaction")
			t.Cleanup(func() { m.Close() })
		} else {
			m = w.Start()
		}
		idle(time.Hour)
		if log := w.Log("b2"); log[len(log)-1].TID != large {
			t.Error("an acknowledged transaction was cut off b2")
		}
		if got := m.Status().Warnings; len(got) != 1 || got[0].Backend != "b1" {
			t.Errorf("the warnings are %+v", got)
		}
	})
}

// A pack has removed the revision that the transaction replaced, so truncating the transaction
// would lose the object (rule V12).
func TestPackedTailIsNotCutAutomatically(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.tree(m)
		w.MustCommit(m, 2, storagetest.Pickled("last acknowledged"))
		idle(time.Minute)
		w.MustCommit(m, 3, storagetest.Pickled("reserves tids"))
		w.Crash(m)
		w.MustCommit(w.Disks[1].Another("in flight"), 1, storagetest.Pickled("only on b2"))
		w.SetDown(true, "b2")
		m = w.Start()
		w.packExternally(1, raidstorage.PackOptions{Through: raidstorage.MaxTID})
		w.SetDown(false, "b2")
		mirrorfixture.WantErr[*raidstorage.DivergedError](t, "Recover", m.Recover(t.Context(), "b2"))
		mirrorfixture.WantData(t, w.Disks[1], 1, storagetest.Pickled("only on b2"))
	})
}

func TestInterruptedFillOfADemotedBackendIsNoRestore(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.Fill(m, 20)
		if err := errors.Join(m.Demote(t.Context(), "b2"), m.Close()); err != nil {
			t.Fatal(err)
		}
		w.Disks[1] = memstorage.New("b2")
		for _, interrupted := range []bool{true, false} {
			w.OnOpen(func(name string, f *storagetest.FaultyStorage) {
				if name == "b2" && interrupted {
					f.Inject(storagetest.Fault{Call: storagetest.CallFinish, After: 5})
				}
			})
			m = w.Start()
			synctest.Wait()
			if warnings := m.Status().Warnings; len(warnings) > 0 {
				t.Errorf("interrupted %v: %v", interrupted, warnings)
			}
			m.Close()
		}
		w.WantEqual("b1", "b2")
	})
}

func TestRefusedStartWarnsOfAnUnfinishedCopyOfAPackedLog(t *testing.T) {
	for name, packed := range map[string]bool{"unpacked": false, "packed": true} {
		t.Run(name, func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				m := w.Start()
				w.MustCommit(m, 1, "dropped by the pack")
				for oid := range raidstorage.OID(10) {
					w.MustCommit(m, oid, "kept")
				}
				var err error
				if packed {
					err = m.Pack(t.Context(), raidstorage.PackOptions{Through: m.Status().LastTID})
				}
				if err := errors.Join(err, m.Disable(t.Context(), "b2", "new disk")); err != nil {
					t.Fatal(err)
				}
				w.Disks[1] = memstorage.New("b2")
				w.OnOpen(func(_ string, f *storagetest.FaultyStorage) {
					f.Inject(storagetest.Fault{Call: storagetest.CallFinish, After: 3})
				})
				if m.Recover(t.Context(), "b2") == nil {
					t.Fatal("the copy was not interrupted")
				}
				m.Close()
				w.SetDown(true, "b1")
				_, err = raidstorage.Open(t.Context(), w.Config)
				if refused, ok := errors.AsType[*raidstorage.StartError](err); !ok || strings.Contains(refused.Hint, "unfinished copy") != packed {
					t.Errorf("the start returned %v", err)
				}
			})
		})
	}
}
