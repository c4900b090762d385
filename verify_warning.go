package raidstorage

import "slices"

// updateDamageWarning raises or clears WarningDamage after a verification has completed. Missing
// blobs have their own warning, and a degraded backend shows in the mirror's condition.
func (m *Mirror) updateDamageWarning(r VerifyReport) {
	i := slices.IndexFunc(r.Listed, func(f Finding) bool {
		return !f.Repaired && f.Kind != FindingBlob && !slices.Contains(r.Degraded, f.Backend)
	})
	switch {
	case i >= 0:
		m.SetWarning(Warning{
			Kind:    WarningDamage,
			Message: "verification found a problem that was not repaired: " + r.Listed[i].String(),
			Hint:    "run zeoraid verify -repair, or disable and recover the damaged backend",
		})
	case len(r.Unread) == 0:
		m.ClearWarning(WarningDamage, "")
	}
}
