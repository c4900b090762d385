package raidstorage

import (
	"testing"

	"github.com/zeoraid/raidstorage/internal/mirror/roster"
	"github.com/zeoraid/raidstorage/internal/mirror/verify"
	"github.com/zeoraid/raidstorage/internal/state/damage"
)

// Rule V19: a confirmed copy may outvote its source.
func TestOnlyACompleteVerificationConfirmsACopy(t *testing.T) {
	t.Parallel()
	both := []string{"b1", "b2"}
	for name, c := range map[string]struct {
		blobs    bool
		report   VerifyReport
		confirms bool
	}{
		"complete":                  {true, VerifyReport{Backends: both}, true},
		"without blobs":             {false, VerifyReport{Backends: both}, false},
		"without the source":        {true, VerifyReport{Backends: both[1:]}, false},
		"with an unreadable source": {true, VerifyReport{Backends: both, Unread: map[string]string{"b1": "timeout"}}, false},
	} {
		onScripts(t, name, 1, []string{"1 1=a", "1 1=a"}, func(t *testing.T, m *scriptedMirror) {
			m.editEntry(1, func(e *roster.Entry) { e.UnconfirmedCopy = true })
			m.confirmVerified(t.Context(), verify.Options{Blobs: c.blobs}, c.report)
			if got := len(m.Status().Membership.Generation.Unconfirmed) == 0; got != c.confirms {
				t.Errorf("confirmed: %v, want %v", got, c.confirms)
			}
		})
	}
}

// A second read of the first copy would only repeat what was misread.
func TestCopyOfAnUnconfirmedCopyIsConfirmedByTheOriginal(t *testing.T) {
	onScripts(t, "pending", 1, []string{"1 1=a", "1 1=a"}, func(t *testing.T, m *scriptedMirror) {
		m.confirmations.mu.Lock()
		m.confirmations.pending = []*unconfirmedCopy{{source: m.session(0), target: m.session(1)}}
		m.confirmations.mu.Unlock()
		if m.confirmerOf(t.Context(), m.session(1)) != m.session(0) {
			t.Error("b1 is not read again")
		}
	})
}

// The backends agree, and a backup may differ from them for months.
func TestDifferenceOfABackupKeepsNoCopyUnconfirmed(t *testing.T) {
	onScripts(t, "listed", 1, []string{"1 1=a", "1 1=a"}, func(t *testing.T, m *scriptedMirror) {
		m.editEntry(1, func(e *roster.Entry) { e.UnconfirmedCopy = true })
		m.damage.Add(damage.Entry{Backend: "b1", Place: damage.Place{Kind: damage.Contents, OID: 1, TID: 1}, Archive: true, InLog: true})
		m.confirmVerified(t.Context(), verify.Options{Blobs: true}, VerifyReport{Backends: []string{"b1", "b2"}})
		if names := m.Status().Membership.Generation.Unconfirmed; len(names) > 0 {
			t.Errorf("unconfirmed are %v", names)
		}
	})
}
