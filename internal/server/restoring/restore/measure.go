package restore

import (
	"context"
	"slices"

	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/storage"
)

// measure counts what each mirror keeps and discards.
func (p *Plan) measure(ctx context.Context) error {
	ends := make(map[string]storage.TID)
	for _, m := range p.restored() {
		ends[m.Name] = m.Choice.End
	}
	for _, v := range p.peers {
		if v.err == nil {
			_ = v.exchange(ctx, ends) // after an error, the host's sources get no exact count
		}
	}
	for _, m := range p.restored() {
		m.Keeps = countSpan(ctx, m.Chosen.log, 0, m.Choice.End)
		for _, s := range m.Sources {
			switch {
			case s.isBackup() && (s.Foreign || m.Chosen.Foreign): // no archive accepts another database
			case m.Chosen.Foreign && s.Kind == Backend && s.hasData():
				s.Discards, s.Forked = countSpan(ctx, s.log, 0, s.Last), true
			case s.Discards.Count > 0: // its host has counted them
			case s.isLive(), s.Rescued && s.Last > m.newestTID():
				p.measureLoss(ctx, m, s)
			}
		}
		if !m.Chosen.Foreign && m.hasSource(func(s *Source) bool { return s.Forked }) {
			p.warn("mirror %s: %v has another history than the one that it replaces, so transactions before its end may be discarded too", m.Name, m.Chosen)
		}
		p.warnIfRewritten(ctx, m)
		last := m.record.Last.TID // a lower bound, because the record is stored only now and then
		if halt := m.halt(); halt != nil {
			last = halt.Last
		}
		if !m.hasSource(func(s *Source) bool { return s.Last >= last }) {
			p.warn("mirror %s: clients have committed up to at least %s, which no source reaches; first mount any missing disk", m.Name, when(last))
		}
	}
	return nil
}

// measureLoss sets s.Discards.
func (p *Plan) measureLoss(ctx context.Context, m *Mirror, s *Source) {
	end, log := m.Choice.End, s.log
	if s.archive != nil && s.Last > end {
		log = s.currentTimeline(ctx)
	}
	s.countAfter(ctx, log, end)
	if s.Last < end && !m.Chosen.mayHaveHad(ctx, s.Last) {
		s.Discards, s.Forked = countSpan(ctx, nil, 0, s.Last), true
	}
	neitherIsArchive := s.archive == nil && m.Chosen.archive == nil
	if neitherIsArchive && log != nil && s != m.Chosen {
		if fork, err := compare.LastCommon(ctx, log, m.Chosen.log, end, false); err == nil {
			if fork.Shared == 0 {
				p.warn("mirror %s: %v has no transaction in common with %v; check that it is the right database", m.Name, m.Chosen, s)
			}
			if s.Forked {
				s.Discards = countSpan(ctx, log, fork.Shared, s.Last)
			}
		}
	}
	if s.Discards.Count > 0 && s.member != nil && s.file() == nil {
		p.warn("mirror %s: %v cannot discard transactions; afterwards, move its files away and recover it", m.Name, s)
	}
}

// Discards reports whether the plan gives up any transaction that it has found.
func (p *Plan) Discards() bool {
	return slices.ContainsFunc(p.Mirrors, func(m *Mirror) bool {
		return m.hasSource(func(s *Source) bool { return s.Discards.Count > 0 })
	})
}
