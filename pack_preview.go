package raidstorage

import (
	"context"
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/deadline"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/mirror/compare"
	"github.com/zeoraid/raidstorage/internal/mirror/siblings"
)

var _ siblings.Previewer = healthMonitor{}

func (h healthMonitor) PreviewGarbage(ctx context.Context, through TID, unreached []OID) (siblings.Preview, error) {
	sessions := h.m.view.Load().sessions
	switch {
	case !slices.ContainsFunc(sessions, native): // ZEO servers alone ignore siblings
		return siblings.Preview{Garbage: unreached}, nil
	case h.m.refusesGarbage(ctx, sessions):
		return siblings.Preview{NoGC: true}, nil
	}
	return h.m.previewSiblings(ctx, through, unreached)
}

func (h healthMonitor) PreviewPack(ctx context.Context, opts PackOptions) (PackEstimate, siblings.Preview, error) {
	var preview siblings.Preview
	estimate, err := h.m.estimatePack(ctx, opts, &preview)
	return estimate, preview, err
}

// refusesGarbage reports whether the backends reject a pack that removes garbage, as with pack-gc false.
// They may be on other hosts. An estimate for the time before all transactions makes them read nothing.
func (m *Mirror) refusesGarbage(ctx context.Context, sessions []*session) bool {
	for _, s := range sessions {
		if !canEstimate(s) {
			continue
		}
		_, err := deadline.Call(ctx, s.detached(m.tunables().Timeouts.Pack), func(ctx context.Context) (PackEstimate, error) {
			return estimateAt(ctx, s.storage, PackOptions{Decided: true, Garbage: []OID{1}})
		})
		if refused := errtype.Is[*InvalidError](err); refused || err == nil {
			return refused
		}
	}
	return false
}

// previewSiblings subtracts from garbage what other storages reach, as a pack would.
func (m *Mirror) previewSiblings(ctx context.Context, through TID, garbage []OID) (siblings.Preview, error) {
	search, err := m.searchSiblings(ctx, through, garbage)
	if search == nil || err != nil {
		return siblings.Preview{Garbage: garbage}, err
	}
	preview := siblings.Preview{Garbage: search.Garbage(), Kept: search.Kept(), Unreadable: search.Unreadable()}
	mixed := slices.ContainsFunc(m.view.Load().sessions, func(s *session) bool { return !native(s) })
	if mixed && len(preview.Garbage) < len(garbage) {
		return preview, referencedRefusal(compare.Except(garbage, preview.Garbage)[0])
	}
	return preview, nil
}

// withoutReferenced returns the options with which one backend removes what the mirror's pack would.
func (m *Mirror) withoutReferenced(ctx context.Context, finders []*session, opts PackOptions, preview *siblings.Preview) (PackOptions, error) {
	if m.cfg.Siblings == nil || !opts.GC || opts.Decided {
		return opts, nil
	}
	garbage, err := compare.Garbage(ctx, m.env(), finders, opts.Through)
	if err == nil {
		*preview, err = m.previewSiblings(ctx, opts.Through, garbage)
	}
	opts.Decided, opts.Garbage = true, preview.Garbage
	return opts, err
}
