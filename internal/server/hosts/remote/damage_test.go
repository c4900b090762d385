package remote_test

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// wantReadsFail checks that no backend serves oid, and that the errors cost none of them.
func wantReadsFail(t *testing.T, m *raidstorage.Mirror, oid raidstorage.OID) {
	t.Helper()
	for range 2 {
		if rev, err := raidstorage.Load(t.Context(), m, oid); !heal.IsConfined(err) {
			t.Errorf("the load returns %q, %v", rev.Data, err)
		}
	}
	for rec, err := range m.CurrentRecords(t.Context(), oid) {
		if !heal.IsConfined(err) {
			t.Errorf("the current records have %q, %v", rec.Data, err)
		}
	}
	if status := m.Status(); status.Condition != raidstorage.Optimal {
		t.Errorf("the mirror is %v: %s", status.Condition, status.Reason)
	}
}

func TestResyncBetweenHostsCarriesDamage(t *testing.T) {
	t.Parallel()
	for source := range 2 {
		p, ctx := newPair(t), t.Context()
		m := p.lead("one", nil)
		target := m.Status().Backends[1-source].Name
		_, err := mirrorfixture.Commit(m, 0, storagetest.Pickled("root"))
		if err := errors.Join(err, m.Disable(ctx, target, "meanwhile")); err != nil {
			t.Fatal(err)
		}
		for oid, text := range []string{"intact", "later"} {
			if _, err := mirrorfixture.Commit(m, raidstorage.OID(oid+1), storagetest.Pickled(text)); err != nil {
				t.Fatal(err)
			}
		}
		f, err := os.OpenFile(filepath.Join(p.dirs[source], "Data.fs"), os.O_WRONLY, 0)
		if err != nil {
			t.Fatal(err)
		}
		log, readErr := os.ReadFile(f.Name())
		_, err = f.WriteAt([]byte("broken"), int64(bytes.LastIndex(log, []byte("intact"))))
		if err := errors.Join(readErr, err, f.Close(), m.Recover(ctx, target)); err != nil {
			t.Fatal(err)
		}
		wantReadsFail(t, m, 1)
		for _, step := range []struct {
			accept             bool
			findings, repaired int64
		}{{false, 2, 0}, {true, 2, 2}, {false, 0, 0}} {
			report, err := m.Verify(ctx, raidstorage.VerifyOptions{Repair: true, AcceptDamage: step.accept})
			if err != nil || report.Findings != step.findings || report.Repaired != step.repaired {
				t.Errorf("resync of %s: got %v (%v), want %+v", target, report.Listed, err, step)
			}
		}
	}
}
