package mirrortests

import (
	"strings"
	"testing"
	"testing/synctest"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func deleteObject(t *testing.T, s storage.Storage, oid storage.OID) {
	t.Helper()
	rev, err := s.LoadBefore(t.Context(), oid, storage.MaxTID)
	if err != nil {
		t.Fatal(err)
	}
	storagetest.Transact(t, s, storage.Meta{}, func(txn storage.Txn) error { return txn.Delete(t.Context(), oid, rev.Serial) })
}

func TestVerifyReportsDanglingReferences(t *testing.T) {
	t.Parallel()
	for backends := 1; backends <= 2; backends++ {
		synctest.Test(t, func(t *testing.T) {
			m, record := mirrorfixture.Open(t, mirrorfixture.NewMemories(backends).Config()), storagetest.Pickled
			storagetest.Commit(t, m, map[storage.OID]string{0: record("an old revision", 90)})
			storagetest.Commit(t, m, map[storage.OID]string{
				0: record("", 1, 2, 3), 1: record("", 91, 91), 2: record(""), 3: record("", 4), 4: record(strings.Repeat("x", 5000), 92), 5: record("garbage", 93),
			})
			deleteObject(t, m, 2)
			changed := false
			report, err := m.Verify(t.Context(), raidstorage.VerifyOptions{BytesPerSecond: 1000, Progress: func(p raidstorage.VerifyProgress) {
				if !changed && p.Phase == raidstorage.VerifyLog {
					changed = true
					storagetest.Commit(t, m, map[storage.OID]string{0: record("a later revision", 94)})
					deleteObject(t, m, 4)
				}
			}})
			const class = "persistent.mapping.PersistentMapping"
			want := &raidstorage.ReferenceReport{Dangling: 3, Listed: []raidstorage.DanglingReference{
				{OID: 2, From: 0, FromClass: class}, {OID: 91, From: 1, FromClass: class}, {OID: 92, From: 4, FromClass: class},
			}}
			if diff := cmp.Diff(report.References, want); err != nil || !changed || diff != "" {
				t.Errorf("%d backends: %v, concurrent commits %v (-got +want):\n%s", backends, err, changed, diff)
			}
			if st := m.Status(); report.Findings != 0 || st.Condition != raidstorage.Optimal || len(st.Warnings) > 0 {
				t.Errorf("%d findings, condition %v, warnings %v", report.Findings, st.Condition, st.Warnings)
			}
			if report, err := m.Verify(t.Context(), raidstorage.VerifyOptions{NoReferences: true}); err != nil || report.References != nil {
				t.Errorf("with NoReferences: %+v, %v", report.References, err)
			}
		})
	}
}

func TestFailedLoadIsNotADanglingReference(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := mirrorfixture.NewWorld(t, 2)
		m := w.Start()
		w.MustCommit(m, 0, storagetest.Pickled("", 9))
		w.Backend(mirrorfixture.Name(1)).Inject(storagetest.Fault{Call: storagetest.CallLoad})
		report, err := m.Verify(t.Context(), raidstorage.VerifyOptions{})
		if refs := report.References; err != nil || refs.Dangling != 0 || refs.Error == "" || len(report.Unread) > 0 || m.Status().Condition != raidstorage.Optimal {
			t.Errorf("%v: %+v, %+v", err, report, refs)
		}
	})
}
