package mirrortests

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// withLostLiveObject starts a mirror in which b2 was packed separately and has lost the live object 2.
func (w *world) withLostLiveObject() *raidstorage.Mirror {
	w.T.Helper()
	w.Config.AutoRecover = raidstorage.AutoRecoverOn
	m := w.Start()
	w.tree(m)
	w.MustCommit(m, 2, storagetest.Pickled("grandchild"))
	w.MustCommit(m, 1, storagetest.Pickled("child", 2))
	through := w.MustCommit(m, 0, storagetest.Pickled("root again", 1))
	m.Close()
	w.packExternally(1, raidstorage.PackOptions{Through: through, Decided: true, Garbage: []raidstorage.OID{2, 10, 11}})
	return w.Start()
}

// Only the replica that lost the object is in sync. The other keeps the object and waits for an
// operator (rule K9).
func TestARecoveryKeepsTheLastCopyOfAnObject(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.Config.WriteQuorum, w.Config.StartQuorum = 1, 1
		m := w.withLostLiveObject()
		w.Backend("b1").Inject(storagetest.Fault{Call: storagetest.CallVote, Kind: storagetest.Fail, Times: 1})
		w.MustCommit(m, 1, storagetest.Pickled("missed by b1", 2))
		<-time.After(time.Hour) // simulated time
		w.WantInSync("b2")
		d := mirrorfixture.WantErr[*raidstorage.DifferenceError](t, "Recover", m.Recover(t.Context(), "b1"))
		if d != nil && (d.OID != 2 || d.Count != 1 || d.Serial == 0 || d.Others != 0) {
			t.Errorf("the difference is %+v", d)
		}
		mirrorfixture.WantData(t, w.Disks[0], 2, storagetest.Pickled("grandchild"))
	})
}

// An asynchronous replica missed a pack in which the others lost a live object. It keeps that
// object (rule K9).
func TestAsyncBackendKeepsTheLastCopyOfAnObject(t *testing.T) {
	following(t, 2, func(t *testing.T, w *world, async string) {
		m := w.Start()
		w.tree(m)
		w.MustCommit(m, 2, storagetest.Pickled("grandchild"))
		w.MustCommit(m, 1, storagetest.Pickled("child", 2))
		through := w.MustCommit(m, 0, storagetest.Pickled("root again", 1))
		synctest.Wait()
		w.SetDown(true, async)
		w.Backend(async).CutOff()
		mustPack(t, m, through)
		m.Close()
		for i := range 2 {
			w.packExternally(i, raidstorage.PackOptions{Through: through, Decided: true, Garbage: []raidstorage.OID{2}})
		}
		w.SetDown(false, async)
		m = w.Start()
		<-time.After(time.Minute) // simulated time
		if b := status(t, m, async); b.State != raidstorage.StateFailed {
			t.Errorf("the async backend with the last copy of an object is %v (%s), want failed", b.State, b.Reason)
		}
		mirrorfixture.WantData(t, w.Disks[2], 2, storagetest.Pickled("grandchild"))
	})
}

// A backend that missed a pack and has a corrupted disk cannot determine the garbage. It rejoins
// with all its objects, and no other backend is blamed (rule K9).
func TestCorruptBackendThatMissedAPackRejoinsWithItsGarbage(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 2)
	d.durability = filestorage.Sync // with checksums
	m := mirrorfixture.Open(t, d.cfg)
	commit := func(oid raidstorage.OID, data string) {
		t.Helper()
		if _, err := mirrorfixture.Commit(m, oid, data); err != nil {
			t.Fatal(err)
		}
	}
	commit(0, storagetest.Pickled("root", 7))
	commit(7, storagetest.Pickled("in use"))
	commit(9, storagetest.Pickled("garbage"))
	if err := m.Disable(t.Context(), "b2", "test"); err != nil {
		t.Fatal(err)
	}
	d.corruptFile(1, storagetest.Pickled("garbage"), strings.Index(storagetest.Pickled("garbage"), "garbage"), "G")
	mustPack(t, m, raidstorage.MaxTID)
	commit(7, storagetest.Pickled("in use again"))
	if err := m.Recover(t.Context(), "b2"); err != nil {
		t.Fatal(err)
	}
	mirrorfixture.WantData(t, d.storage("b2"), 7, storagetest.Pickled("in use again"))
	commit(8, storagetest.Pickled("goes on"))
}
