package restore

// A pack of database B keeps the objects that the retained history of database A refers to. Once A has been packed beyond
// a time T, any pack of B can remove an object that A referred to at T. If A is restored to T, B must therefore come from
// a source that predates those packs (rule O13).

import (
	"context"

	"github.com/zeoraid/raidstorage/internal/server/restoring/examine"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/storage"
)

// avoidPacks replaces each chosen source from which a pack may have removed objects that a restored mirror refers to. The
// replacement has the same state, and predates the packs. If there is no such source, avoidPacks warns.
func (p *Plan) avoidPacks(ctx context.Context) error {
	packedMirrors := filter(p.restored(), func(m *Mirror) bool { return p.relatedStorages(m) != nil && p.mayBePackedBeyond(ctx, m) })
	for _, m := range p.Mirrors {
		referrers := filter(packedMirrors, func(other *Mirror) bool { return p.siteMap.Related(other.Name, m.Name) })
		if len(referrers) == 0 {
			continue
		}
		receivesData := m.Chosen != nil && m.Chosen.hasData()
		if m.newestTID() == 0 && !receivesData {
			continue
		}
		candidates := append([]*Source{m.Chosen}, m.equivalentSources...)
		if m.Chosen == nil { // m is not restored, so its backends must have the objects
			candidates = filter(m.Sources, m.mayBeServed)
		}
		safeSources := filter(candidates, func(s *Source) bool {
			canBeRestored := s.Kind == Backend || m.chooseTarget() != nil
			return canBeRestored && p.predatesPacks(ctx, s)
		})
		switch {
		case len(safeSources) == 0:
			for _, referrer := range referrers {
				referrer.mayHaveDanglingRefs = true
			}
			p.warn("mirror %s: a pack may have removed objects that only mirror %s referred to at that time; "+
				"if they refer to each other, look for dangling references with zeoraid verify afterwards", m.Name, referrers[0].Name)
		case m.Chosen != nil:
			if safeSources[0] != m.Chosen {
				m.rejectedChoice = m.Chosen
			}
			m.Chosen, m.equivalentSources = safeSources[0], safeSources[1:]
		}
	}
	return nil
}

// mayBePackedBeyond reports whether a pack may have passed the state to which m returns.
func (p *Plan) mayBePackedBeyond(ctx context.Context, m *Mirror) bool {
	restoredEnd := m.Chosen.End
	showsPack := m.hasSource(func(s *Source) bool { return s.Packed || s.isPackedAfter(ctx, restoredEnd) })
	// An archive shows a pack only with its next base, and a backend that is out of sync may have missed one.
	servedBackendHasState := m.hasSource(func(s *Source) bool { return m.mayBeServed(s) && s.End != 0 })
	goesBack := p.At.TID != 0 && restoredEnd < m.newestTID()
	mayHidePack := goesBack && !servedBackendHasState
	return showsPack || mayHidePack
}

// mayBeServed reports whether s is a backend with data that is not known to be out of sync.
func (m *Mirror) mayBeServed(s *Source) bool {
	mayBeInSync := !m.hasRecord() || m.inSync(s)
	return s.Kind == Backend && s.hasData() && mayBeInSync
}

// predatesPacks reports whether s is known to be as it was before all packs that followed the requested time.
func (p *Plan) predatesPacks(ctx context.Context, s *Source) bool {
	if a, ok := s.log.(*location.Archived); ok {
		wasNeverPacked := a.Point.Horizon == 0
		basePredatesTime := p.At.TID != 0 && !a.Point.LateBase
		return wasNeverPacked || basePredatesTime
	}
	return s.log != nil && !s.isPackedAfter(ctx, 0) // a log does not show when it was packed
}

// isPackedAfter reports whether the open log of s has a packed transaction after tid, or cannot show that.
func (s *Source) isPackedAfter(ctx context.Context, tid storage.TID) bool {
	if a, ok := s.log.(*location.Archived); ok {
		return a.Point.Horizon > tid
	}
	_, packed, err := examine.FirstFrom(ctx, s.log, tid+1, s.Last)
	return packed || err != nil
}
