package raidstorage

import (
	"context"

	"github.com/zeoraid/raidstorage/internal/base/multi"
	"github.com/zeoraid/raidstorage/internal/disk/olddata"
)

// onlyOldFiles returns the options of a pack to time 0. It removes nothing from the log of a native backend,
// but ends the files that the backend has kept from its previous pack.
func onlyOldFiles() PackOptions { return PackOptions{Decided: true} }

// removeOldFiles completes a pack that had no reason to make a cut.
func (p *packRun) removeOldFiles(ctx context.Context) error {
	if olddata.IsRepeating(ctx) {
		return nil
	}
	m := p.m
	pack := func(ctx context.Context, s *session) error {
		if !native(s) {
			return nil
		}
		return s.storage.Pack(ctx, onlyOldFiles())
	}
	for _, b := range m.snapshots() {
		if s := b.session; s != nil && b.state == StateFollowing {
			m.run(func() { // nothing waits for a follower
				if err := pack(m.ctx, s); err != nil && !m.closing() {
					m.cfg.Logger.Warn("async backend was not packed", "backend", s.b.cfg.Name, "tid", p.through, "err", err)
				}
			})
		}
	}
	for _, s := range m.view.Load().sessions {
		if err := pack(ctx, s); err != nil {
			p.recordResult(s, err)
		}
	}
	return multi.Values(p.failed)
}
