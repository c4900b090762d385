package verify_test

import (
	"context"
	"errors"
	"testing"

	"github.com/zeoraid/raidstorage/internal/mirror/verify"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestEqualReplicasHaveNoFindings(t *testing.T) {
	t.Parallel()
	m := newMirror(t, 3)
	m.commit(0, "root", "")
	m.commit(1, "", "blob")
	report := m.run(verify.Options{Blobs: true})
	wantFindings(t, report)
	wantStrings(t, "compared", report.Backends, "a", "b", "c")
	if report.Transactions != 2 || report.Objects != 2 || report.TID != m.last {
		t.Errorf("got progress %+v, want 2 transactions and 2 objects", report.Progress)
	}
}

func TestReplicaThatLacksATransactionIsDegraded(t *testing.T) {
	t.Parallel()
	both := []string{"b: transaction missing, wrong", "b: object differs, wrong"}
	for name, c := range map[string]struct {
		opts     verify.Options
		quorum   int
		findings []string
		degraded []string
	}{
		"at the end":           {verify.Options{}, 1, both, []string{"b"}},
		"at once, unattended":  {verify.Options{Unattended: true}, 1, both[:1], []string{"b"}},
		"not with KeepAll":     {verify.Options{KeepAll: true}, 1, both, nil},
		"not below the quorum": {verify.Options{}, 2, both, nil},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			m := newMirror(t, 2)
			m.quorum = c.quorum
			m.commitTo(m.all[:1], 1, "only on a", "")
			m.commit(0, "root", "")
			report := m.run(c.opts)
			wantFindings(t, report, c.findings...)
			wantStrings(t, "degraded", report.Degraded, c.degraded...)
			if len(m.inSync) != 2-len(c.degraded) || (report.Kept != "") != (c.quorum == 2) {
				t.Errorf("%d replicas are in sync; kept: %q", len(m.inSync), report.Kept)
			}
		})
	}
}

func TestReadErrorsAreNotFindings(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		fault  storagetest.Fault
		unread bool
	}{
		"transient error":  {storagetest.Fault{Call: storagetest.CallNext, Kind: storagetest.Fail, After: 1, Times: 2}, false},
		"persistent error": {storagetest.Fault{Call: storagetest.CallNext, Kind: storagetest.Fail, After: 1}, true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			m := newMirror(t, 2)
			m.commit(0, "root", "")
			m.all[1].Inject(c.fault)
			report := m.run(verify.Options{})
			wantFindings(t, report)
			wantStrings(t, "degraded", report.Degraded)
			if _, unread := report.Unread["b"]; unread != c.unread || m.all[1].Failed() != c.unread {
				t.Errorf("unread: %v; failure of b: %v", report.Unread, m.all[1].failure)
			}
		})
	}
}

func TestInterruptedVerificationResumes(t *testing.T) {
	t.Parallel()
	const n = 4
	m := newMirror(t, 2)
	for oid := range storage.OID(n) {
		m.commit(oid, "object", "")
	}
	for stop := int64(1); stop <= 2*n; stop++ {
		ctx, cancel := context.WithCancel(t.Context())
		report, err := m.Run(ctx, verify.Options{Progress: func(r verify.Report) {
			if r.Transactions+r.Objects == stop {
				cancel()
			}
		}}, verify.Report{})
		cancel()
		if !errors.Is(err, context.Canceled) {
			t.Fatalf("canceled after %d steps: got %v", stop, err)
		}
		report, err = m.Run(t.Context(), verify.Options{}, report)
		if err != nil || report.Transactions != n || report.Objects != n || report.Findings != 0 || len(report.Unread) != 0 {
			t.Errorf("resumed after %d steps: got %+v, %v", stop, report, err)
		}
	}
}
