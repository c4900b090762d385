package mirrortests

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// deleteChildAndPack unlinks object 1 of the tree and packs it away. Object 2 and its
// transaction survive, so that the log still has something in common with a backup.
func (w *world) deleteChildAndPack(m *raidstorage.Mirror) {
	w.T.Helper()
	w.MustCommit(m, 1, storagetest.Pickled("changed after the backup"))
	w.MustCommit(m, 0, storagetest.Pickled("root without the child", 2))
	mustPack(w.T, m, raidstorage.MaxTID)
}

// startForBackup starts a mirror with the tree and object 2.
func (w *world) startForBackup() *raidstorage.Mirror {
	w.T.Helper()
	w.Config.AutoRecover, w.Config.StartQuorum = raidstorage.AutoRecoverOn, 1
	m := w.Start()
	w.tree(m)
	w.MustCommit(m, 0, storagetest.Pickled("root", 1, 2))
	w.MustCommit(m, 2, storagetest.Pickled("never changes"))
	return m
}

// The pack of the restored database hides how far the absent backend was packed.
func TestBackendThatMissedARestoreAndTheNextPackIsResynced(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.startForBackup()
		backup := w.snapshot(0)
		w.deleteChildAndPack(m)
		m.Close()
		w.SetDown(true, "b2")
		w.Disks[0], w.Config.Force = backup, []string{"b1"}
		m = w.Start()
		idle(time.Hour)
		w.MustCommit(m, 0, storagetest.Pickled("root after the restore", 1, 2))
		mustPack(t, m, raidstorage.MaxTID)
		m.Close()
		w.SetDown(false, "b2")
		w.Config.Force = nil
		w.WaitState(w.Start(), "b2", raidstorage.StateInSync)
		w.WantEqual("b1", "b2")
	})
}

func TestRollbackResyncsABackendThatLacksObjects(t *testing.T) {
	t.Parallel()
	for name, later := range map[string]bool{"packed further": true, "packed as far": false} {
		t.Run(name, func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				m, tids := w.withDisabledBackend()
				w.packExternally(1, raidstorage.PackOptions{Through: tids[2], Decided: true, Garbage: []raidstorage.OID{1}})
				if !later {
					w.packExternally(0, raidstorage.PackOptions{Through: tids[2]})
				}
				d := mirrorfixture.WantErr[*raidstorage.DifferenceError](t, "Recover", m.Recover(t.Context(), "b2"))
				if !strings.Contains(d.Hint, "rollback") || strings.Contains(d.Hint, "pack the mirror") {
					t.Errorf("the hint is %q", d.Hint)
				}
				if err := m.RecoverWith(t.Context(), "b2", raidstorage.RecoverOptions{Rollback: true}); err != nil {
					t.Fatal(err)
				}
				w.WantEqual("b1", "b2")
			})
		})
	}
}

func TestRollbackResyncsABackupThatWasPackedAway(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.tree(m)
		backup := w.snapshot(1)
		w.MustCommit(m, 0, storagetest.Pickled("empty root"))
		mustPack(t, m, raidstorage.MaxTID)
		m.Close()
		w.Disks[1] = backup
		m = w.Start()
		if d := mirrorfixture.WantErr[*raidstorage.DivergedError](t, "Recover", m.Recover(t.Context(), "b2")); !strings.Contains(d.Hint, "-force b2") {
			t.Errorf("the hint is %q", d.Hint)
		}
		if err := m.RecoverWith(t.Context(), "b2", raidstorage.RecoverOptions{Rollback: true}); err != nil {
			t.Fatal(err)
		}
		w.WantEqual("b1", "b2")
	})
}

func TestFullResyncKeepsTheOldDatabaseAndItsBlobs(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 2)
	m := d.fill()
	if _, err := mirrorfixture.Commit(m, 0, storagetest.Pickled("root with a new blob", 2, 20)); err != nil {
		t.Fatal(err)
	}
	newBlob := d.blobs(m, 20)[0]
	mustPack(t, m, raidstorage.MaxTID)
	m.Close()
	for path, data := range d.good[0] {
		os.Remove(path) // blobs are read-only
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, data, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	d.cfg.Force = []string{"b1"}
	m = mirrorfixture.Open(t, d.cfg)
	if err := m.Recover(t.Context(), "b2"); err != nil {
		t.Fatal(err)
	}
	mirrorfixture.WantData(t, d.storage("b2"), 1, storagetest.Pickled("the second revision", 3))
	if got, err := mirrorfixture.ReadBlob(d.storage("b2").OpenBlob(t.Context(), 4, d.tids[5])); got != "what the blob holds" {
		t.Errorf("the restored blob on b2 is %q, %v", got, err)
	}
	old, err := filestorage.Open(t.Context(), d.file(1)+".tr0", filestorage.Options{BlobDir: d.file(1) + ".tr0.blobs"})
	if err != nil {
		t.Fatal(err)
	}
	defer old.Close()
	mirrorfixture.WantData(t, old, 0, storagetest.Pickled("root with a new blob", 2, 20))
	mirrorfixture.WantData(t, old, 2, storagetest.Pickled("another object"))
	if _, err := mirrorfixture.ReadBlob(old.OpenBlob(t.Context(), 20, newBlob)); err != nil {
		t.Fatal(err)
	}
}

func TestForceForgetsLostBlobsOfDiscardedTransactions(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		kept := raidstorage.LostBlob{OID: 1, TID: w.MustCommit(m, 1, "in the backup")}
		backup := w.snapshot(0)
		gone := raidstorage.LostBlob{OID: 2, TID: w.MustCommit(m, 2, "after it")}
		m.Close()
		record := w.Record()
		record.Epoch++
		record.LostBlobs = &raidstorage.LostBlobs{Count: 2, First: []raidstorage.LostBlob{kept, gone}, Last: gone.TID}
		if err := w.Register.CompareAndSet(t.Context(), record); err != nil {
			t.Fatal(err)
		}
		w.Disks[0], w.Config.Force = backup, []string{"b1"}
		w.Start()
		if lost := w.Record().LostBlobs; lost != nil && slices.Contains(lost.First, gone) {
			t.Errorf("lost are %v", lost)
		}
	})
}

func TestClientsAreAcceptedOnceTheResyncRestoresTheQuorum(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		m := w.Start()
		w.tree(m)
		backup := w.snapshot(0)
		seen := w.MustCommit(m, 1, "known to clients")
		m.Close()
		w.Disks[0], w.Config.Force = backup, []string{"b1"}
		m = w.Start()
		idle(time.Hour + 30*time.Second)
		if err := m.Recover(t.Context(), "b2"); err != nil {
			t.Fatal(err)
		}
		idle(2 * time.Second)
		if last := m.Status().LastTID; last <= seen {
			t.Errorf("the mirror ends at %v: clients that have seen %v are locked out", last, seen)
		}
	})
}
