package verify_test

import (
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/mirror/verify"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// A verification that resumes in the log checks the current records before that point too. One that
// resumes among the objects does not start over.
func TestResumedVerificationComparesTheRemainingObjects(t *testing.T) {
	t.Parallel()
	m := newMirror(t, 3)
	m.commit(1, strings.Repeat("x", 5000), "")
	middle := m.commit(2, "damaged", "")
	last := m.commit(3, "intact", "")
	m.damage(1, "damaged", "DAMAGED")
	for _, from := range []verify.Progress{{Phase: verify.PhaseLog, TID: middle}, {Phase: verify.PhaseObjects, TID: last, OID: storage.OID(2)}} {
		r, err := m.Run(heal.Direct(t.Context()), verify.Options{KeepAll: true, MaxFindings: 10}, verify.Report{Progress: from})
		m.check(err)
		wantFindings(t, r, "b: object differs, wrong")
		if scanned := r.Bytes > 5000; scanned != (from.Phase == verify.PhaseLog) {
			t.Errorf("resumed in phase %s, it read %d bytes", from.Phase, r.Bytes)
		}
	}
}
