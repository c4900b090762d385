package raidstorage

import (
	"reflect"
	"slices"
	"strings"
)

// warningCapabilities is the kind of the warning that a backend takes history or packs from the whole mirror.
const warningCapabilities = "capabilities-lost"

// capabilityWarnings returns a warning for each in-sync backend that lacks history or packs, which another one has.
// It calls the storages, so the caller must not hold mu.
//
// Other lost capabilities are only logged. Ordinary ZEO servers lack undo or blobs, and their mirrors would
// always have a warning.
func (m *Mirror) capabilityWarnings() (warnings []Warning) {
	sessions := m.view.Load().sessions
	for _, s := range sessions {
		var lost []string
		if s.takesAway(reflect.TypeFor[Historian](), sessions) {
			lost = append(lost, "history (Historian)")
		}
		if s.takesAway(reflect.TypeFor[Packer](), sessions) {
			lost = append(lost, "packs (Packer)")
		}
		if lost != nil {
			warnings = append(warnings, Warning{
				Kind:    warningCapabilities,
				Backend: s.Name(),
				Message: "the mirror lacks " + strings.Join(lost, " and ") + ", because this backend does",
				Hint:    "replace or remove the backend",
				Since:   s.b.snapshot().since,
			})
		}
	}
	return warnings
}

// takesAway reports whether s lacks a capability that one of sessions has.
func (s *session) takesAway(capability reflect.Type, sessions []*session) bool {
	has := func(s *session) bool { return s.replica.Supports(capability) }
	return !has(s) && slices.ContainsFunc(sessions, has)
}
