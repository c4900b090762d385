// Package succession predicts whether another host could serve a mirror. Every handover and the status of a
// cluster ask it, because a host that cannot start one mirror serves none (rule H28).
//
// It is tested through the handovers of a cluster, mainly in cmd/zeoraid/serve_incidents_test.go.
package succession

import (
	"fmt"
	"slices"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/text/present"
)

// Mirror is a mirror as its leader sees it.
type Mirror struct {
	Name string
	raidstorage.Status
	StartQuorum int
	CountStale  bool
}

// Of returns a snapshot of m.
func Of(name string, m *raidstorage.Mirror) Mirror {
	settings := m.Settings()
	return Mirror{name, m.Status(), settings.StartQuorum, settings.CountStale}
}

// Access describes the way from the successor to a backend.
type Access struct {
	Host     string // empty if it is unknown
	Excluded bool   // the question assumes the loss of that host
	Blocked  string // why the successor cannot reach it, or ""
	// Unobserved reports that a fault of the backend may be the leader's own, so that only the membership record counts.
	Unobserved bool
}

// IsFaulty reports whether the leader cannot use b, or could not open it again.
func IsFaulty(b raidstorage.BackendStatus) bool {
	return b.State == raidstorage.StateFailed || b.State == raidstorage.StateSuspect || b.MayBeLost()
}

// Obstacle returns why a successor could not start m and commit to it, or "". A backend that is being resynced
// counts toward the write quorum, because the successor completes that.
func (m Mirror) Obstacle(access func(raidstorage.BackendStatus) Access) string {
	var inSync, stale int
	var causes []string
	for _, b := range m.Backends {
		a := access(b)
		if a.Excluded || b.Role != raidstorage.RoleFull && b.Configured != raidstorage.RoleFull {
			continue
		}
		cause := "backend " + b.Name
		if a.Host != "" {
			cause += " on host " + a.Host
		}
		presumedIntact := a.Unobserved && IsFaulty(b)
		switch usable := b.State == raidstorage.StateInSync || b.State == raidstorage.StateRecovering || presumedIntact; {
		case a.Blocked != "":
			cause = a.Blocked
		case b.MayBeLost() && !presumedIntact:
			cause += " may be lost"
		case !usable, b.Role != raidstorage.RoleFull, slices.Contains(m.Membership.Disabled, b.Name):
			cause += " is not in sync"
		case slices.Contains(m.Membership.InSync, b.Name):
			inSync++
			continue
		default:
			stale++
			cause += " is resyncing"
		}
		if !slices.Contains(causes, cause) {
			causes = append(causes, cause)
		}
	}
	switch lack := m.lack(inSync, stale); {
	case lack == "":
		return ""
	case len(causes) == 0:
		return fmt.Sprintf("mirror %s would %s", m.Name, lack)
	default:
		return fmt.Sprintf("%s, so mirror %s would %s", present.Join(causes), m.Name, lack)
	}
}

func (m Mirror) lack(inSync, stale int) string {
	starters := inSync
	if m.CountStale {
		starters += stale
	}
	switch {
	case inSync == 0:
		return "have no in-sync backend"
	case inSync+stale < m.WriteQuorum:
		return fmt.Sprintf("miss its write quorum of %d", m.WriteQuorum)
	case starters < m.StartQuorum && inSync < len(m.Membership.InSync): // rules S2 and S14
		return fmt.Sprintf("miss its start quorum of %d", m.StartQuorum)
	}
	return ""
}
