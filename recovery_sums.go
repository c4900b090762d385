package raidstorage

import (
	"context"
	"errors"
	"slices"

	"github.com/zeoraid/raidstorage/internal/mirror/damage"
	"github.com/zeoraid/raidstorage/internal/mirror/txlink"
)

// inheritSums makes the target's copies of damaged blobs fail their checks as the originals do (rule V16), if they may
// have come from or gone to a host of version 0.7. Any other copy has arrived with its sums. After a failure, the source
// still reports the damage.
func (r *recovery) inheritSums(ctx context.Context) {
	dropsSums := func(s *session) bool { return s.replica.DropsBlobSums() }
	if !dropsSums(r.target) && !slices.ContainsFunc(r.m.view.Load().sessions, dropsSums) {
		return
	}
	for _, sums := range r.m.damagedBlobSums() {
		done, err := r.target.storage.Adopt(ctx, txlink.Adoption{Inherit: sums})
		if err != nil {
			if !errors.Is(err, errors.ErrUnsupported) {
				r.m.cfg.Logger.Warn("cannot record that a copied blob is damaged", "backend", r.b.cfg.Name, "err", err)
			}
			return
		}
		if !done.Inherited {
			continue
		}
		for _, s := range r.m.view.Load().sessions {
			_, _ = s.storage.Adopt(ctx, txlink.Adoption{Inherit: sums, Copied: true}) // otherwise the target is repaired first
		}
	}
}

// damagedBlobSums returns the heal.Fault.Sums of the faults that are left.
func (m *Mirror) damagedBlobSums() (sums []string) {
	for _, e := range m.damage.Entries(damage.Blob) {
		if e.Fault.Sums != "" {
			sums = append(sums, e.Fault.Sums)
		}
	}
	return sums
}
