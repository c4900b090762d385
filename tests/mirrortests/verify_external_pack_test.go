package mirrortests

import (
	"slices"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// eachKind runs f once with two file backends, and once with two ZEO servers.
func eachKind(t *testing.T, f func(t *testing.T, w *world)) {
	t.Helper()
	t.Parallel()
	for _, zeo := range []bool{false, true} {
		name := "files"
		if zeo {
			name = "ZEO servers"
		}
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			scenarioIn(t, 2, func(t *testing.T, w *world) {
				w.Config.AutoRecover = raidstorage.AutoRecoverOn
				if zeo {
					w.MakeZEOLike("b1", "b2")
				}
				f(t, w)
			})
		})
	}
}

// withExternalPack starts a mirror whose b2 was packed externally while the mirror was down. That pack
// removes the garbage, objects 10 and 11, and also the objects in lost.
func (w *world) withExternalPack(lost ...raidstorage.OID) *raidstorage.Mirror {
	w.T.Helper()
	m := w.Start()
	w.tree(m)
	w.MustCommit(m, 2, storagetest.Pickled("grandchild"))
	w.MustCommit(m, 1, storagetest.Pickled("child", 2))
	through := w.MustCommit(m, 0, storagetest.Pickled("root again", 1))
	m.Close()
	w.packExternally(1, raidstorage.PackOptions{Through: through, Decided: true, Garbage: append(lost, 10, 11)})
	m = w.Start()
	w.WantInSync([]string{"b1", "b2", "b3"}[:len(w.Disks)]...)
	return m
}

// What a separate pack removed from one replica is not damage (rule K7).
func TestK7VerifyAcceptsAnExternallyPackedReplica(t *testing.T) {
	eachKind(t, func(t *testing.T, w *world) {
		m := w.withExternalPack()
		if report := verify(t, m, raidstorage.VerifyOptions{}); report.Findings != 0 || len(report.Unread) > 0 {
			t.Errorf("the report is %+v", report)
		}
		w.WantInSync("b1", "b2")
	})
}

// A live object that the separately packed replica has lost is still detected, and a recovery does
// not hide the loss.
func TestVerifyFindsLossOnAnExternallyPackedReplica(t *testing.T) {
	eachKind(t, func(t *testing.T, w *world) {
		m := w.withExternalPack(2)
		report := verify(t, m, raidstorage.VerifyOptions{})
		if len(report.Listed) != 1 || report.Listed[0].OID != 2 || !slices.Equal(report.Degraded, []string{"b2"}) {
			t.Errorf("the report is %+v", report)
		}
		d := mirrorfixture.WantErr[*raidstorage.DifferenceError](t, "Recover", m.Recover(t.Context(), "b2"))
		if d != nil && (d.OID != 2 || d.Count != 1 || d.Serial != 0 || d.Others == 0) {
			t.Errorf("the difference is %+v", d)
		}
		w.WantInSync("b1")
	})
}

// wantLost runs a verification, and checks that b2 is found to lack object 2.
func (w *world) wantLost(m *raidstorage.Mirror) {
	w.T.Helper()
	report := verify(w.T, m, raidstorage.VerifyOptions{})
	if len(report.Listed) != 1 || report.Listed[0].OID != 2 || !slices.Equal(report.Degraded, []string{"b2"}) {
		w.T.Errorf("the report is %+v", report)
	}
	w.WantInSync("b1")
}

// A lost object is also detected after a start that accepted a replica without part of its last
// transaction (rule K7).
func TestVerifyFindsLossOnAReplicaWithAPackedLastTransaction(t *testing.T) {
	eachKind(t, func(t *testing.T, w *world) {
		m := w.Start()
		w.MustCommit(m, 2, storagetest.Pickled("in use"))
		bucket := w.MustCommit(m, 1, storagetest.Pickled("bucket"))
		root := w.MustCommit(m, 0, storagetest.Pickled("root", 1, 2))
		last := storagetest.Transact(t, m, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
			if err := txn.Store(t.Context(), 1, bucket, []byte(storagetest.Pickled("empty bucket"))); err != nil {
				return err
			}
			return txn.Store(t.Context(), 0, root, []byte(storagetest.Pickled("root without it", 2)))
		})
		m.Close()
		w.packExternally(1, raidstorage.PackOptions{Through: last, Decided: true, Garbage: []raidstorage.OID{1, 2}})
		m = w.Start()
		w.WantInSync("b1", "b2")
		w.wantLost(m)
	})
}

// The first backend that searches for garbage has a damaged disk, so another one does the search
// (rule K7).
func TestK7GarbageSearchFailsOverFromADamagedBackend(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		w.Config.AutoRecover = raidstorage.AutoRecoverOn
		m := w.withExternalPack()
		w.Backend("b1").Inject(storagetest.Fault{Call: storagetest.CallFindGarbage, Err: &raidstorage.CorruptError{}})
		if report := verify(t, m, raidstorage.VerifyOptions{}); report.Findings != 0 {
			t.Errorf("the report is %+v", report)
		}
		w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallVote, Kind: storagetest.Fail, Times: 1})
		w.MustCommit(m, 1, storagetest.Pickled("missed by b2", 2))
		w.WantInSync("b1", "b3")
		<-time.After(time.Hour) // simulated time
		w.WantInSync("b1", "b2", "b3")
	})
}
