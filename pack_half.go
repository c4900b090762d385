package raidstorage

import (
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/opening"
)

// refuseHalfCollection refuses to collect garbage that a backend would keep. That backend need not be in sync: it would
// differ from the others once it has rejoined or has been promoted. A spare has no garbage yet.
func (m *Mirror) refuseHalfCollection(req *packRequest) error {
	backends := slices.DeleteFunc(m.snapshots(), func(s snapshot) bool { return s.role.Actual == RoleSpare })
	heedsGC := func(s snapshot) bool { return !s.backend.ignoresGC() }
	if !req.needsGarbage() || !slices.ContainsFunc(backends, heedsGC) {
		return nil
	}
	for _, s := range backends {
		if s.backend.ignoresGC() || s.backend.failsGC.Load() {
			return &gcMismatchError{refusal: &InvalidError{Op: "pack",
				Reason: "backend " + s.name + " cannot collect garbage, because it has a codec or NoPackGC; pack without GC"}}
		}
	}
	return nil
}

// ignoresGC reports whether a pack of b with GC succeeds, and removes only old revisions.
func (b *backend) ignoresGC() bool { return opening.HasNoGC(&b.cfg) && !b.failsGC.Load() }
