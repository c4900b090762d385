package mirrortests

import (
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// The other backends can prove that they never had the foreign transaction.
func TestPackDoesNotHideForeignWritesToARestoredReplica(t *testing.T) {
	t.Parallel()
	scenarioIn(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.tree(m)
		backup := w.snapshot(1)
		if err := m.Disable(t.Context(), "b2", "its disk is broken"); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Hour)
		working := w.Disks[1]
		w.Disks[1] = backup
		w.commitStandalone(1, 3)
		w.Disks[1] = working
		time.Sleep(time.Hour)
		w.MustCommit(m, 0, storagetest.Pickled("root again", 1))
		mustPack(t, m, raidstorage.MaxTID)
		m.Close()
		w.Disks[1] = backup
		w.refused("a copy with transactions of others")
	})
}

// A disk is not mounted, and its mount point holds an older state. When the disk returns, the
// others have been packed again and no longer have its last transaction. That must not block the
// mirror.
func TestRemountedDiskDoesNotBlockTheMirrorAfterAPack(t *testing.T) {
	t.Parallel()
	scenarioIn(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.tree(m)
		below := w.snapshot(1)
		time.Sleep(time.Hour)
		w.MustCommit(m, 1, storagetest.Pickled("later"))
		mustPack(t, m, raidstorage.MaxTID)
		w.MustCommit(m, 1, storagetest.Pickled("the last of the disk"))
		m.Close()
		disk := w.Disks[1]
		w.Disks[1] = below
		m = w.Start()
		wantStates(t, m, "b1")
		w.MustCommit(m, 1, storagetest.Pickled("while it was away"))
		mustPack(t, m, raidstorage.MaxTID)
		m.Close()
		w.Disks[1] = disk
		m = w.Start()
		wantStates(t, m, "b1")
		if err := m.RecoverWith(t.Context(), "b2", raidstorage.RecoverOptions{Rollback: true}); err != nil {
			t.Error(err)
		}
		wantStates(t, m, "b1", "b2")
	})
}

// forceWhileUnmounted serves b1 alone, while b2 receives commits and is packed. Then the disk of b2
// is unmounted, b1 is forced, and the mount point is filled from b1. The mirror stops before it has
// a write quorum. The returned function mounts the disk.
func (w *world) forceWhileUnmounted() (mount func()) {
	w.T.Helper()
	ctx := w.T.Context()
	m := w.Start()
	w.tree(m)
	if err := m.Disable(ctx, "b1", "it is served alone"); err != nil {
		w.T.Fatal(err)
	}
	time.Sleep(time.Hour)
	w.MustCommit(w.Disks[0].Another("alone"), 1, storagetest.Pickled("chosen"))
	time.Sleep(time.Hour)
	w.MustCommit(m, 1, storagetest.Pickled("given up"))
	if err := m.Pack(ctx, raidstorage.PackOptions{Through: raidstorage.MaxTID}); err != nil {
		w.T.Fatal(err)
	}
	m.Close()
	mount = w.swapInEmptyDisk(1)
	w.Config.Force, w.Config.WriteQuorum, w.Config.StartQuorum = []string{"b1"}, 2, 1
	m = w.Start()
	if err := m.Recover(ctx, "b2"); err != nil {
		w.T.Fatal(err)
	}
	m.Close()
	w.Config.Force, w.Config.WriteQuorum = nil, 1
	time.Sleep(time.Hour)
	return mount
}

// Without rule S13: B2's disk is not mounted, B1 is forced, and B2's mount point is filled from B1.
// The disk returns before the next commit. Its packed log is taken for a later state of B1's log,
// and replaces it.
func TestDiscardedPackedLogDoesNotReplaceTheForcedLog(t *testing.T) {
	t.Parallel()
	scenarioIn(t, 2, func(t *testing.T, w *world) {
		mount := w.forceWhileUnmounted()
		w.Start().Close() // an intermediate start must not forget the discarded tids
		mount()
		w.SetDown(true, "b1")
		w.refused("only the log that was given up is there")
		w.SetDown(false, "b1")
		w.refused("both logs are there")
		w.Config.Force = []string{"b1"}
		mirrorfixture.WantData(t, w.Start(), 1, storagetest.Pickled("chosen"))
	})
}

func TestForcedLogMayBeServedAndPackedStandalone(t *testing.T) {
	t.Parallel()
	scenarioIn(t, 2, func(t *testing.T, w *world) {
		w.forceWhileUnmounted()
		alone := w.Disks[1].Another("alone")
		last := w.MustCommit(alone, 1, storagetest.Pickled("later"))
		if err := alone.Pack(t.Context(), raidstorage.PackOptions{Through: last}); err != nil {
			t.Fatal(err)
		}
		mirrorfixture.WantData(t, w.Start(), 1, storagetest.Pickled("later"))
	})
}
