package restore

import (
	"context"
	"slices"
	"sync"

	"github.com/zeoraid/raidstorage/internal/inspect/sites"
	"github.com/zeoraid/raidstorage/internal/server/restoring/consistent"
	"github.com/zeoraid/raidstorage/internal/server/restoring/dangling"
	"github.com/zeoraid/raidstorage/internal/server/restoring/examine"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/storage"
)

// align moves the ends of the chosen histories back as far as it takes to split no transaction (rules O12 and O14).
func (p *Plan) align(ctx context.Context) error {
	for _, m := range p.Mirrors {
		m.currentBackend = m.findCurrent()
	}
	for _, s := range p.sites {
		if err := p.alignSite(ctx, s); err != nil {
			return err
		}
	}
	return nil
}

// resolver returns a [consistent.Mirror.Resolve] that checks the declared database names against the data, and does not
// trust a declaration which the data contradicts. It skips that check if no mirror has a current local log, because all
// the data would have to be downloaded.
func (p *Plan) resolver(ctx context.Context) func(from, name string) sites.Target {
	report := sync.OnceValue(func() *dangling.Report {
		plain, closePlain := openFiles(ctx, p.plainFiles())
		defer closePlain()
		return dangling.Find(ctx, p.siteMap, append(p.databases(ctx), plain...))
	})
	hasLocalLog := func(m *Mirror) bool { return m.currentBackend != nil }
	canCheckData := len(p.Config.Storages) > 2 && slices.ContainsFunc(p.Mirrors, hasLocalLog)
	return func(from, name string) sites.Target {
		if declared := p.siteMap.Resolve(from, name); !declared.Certain || !canCheckData {
			return declared
		}
		return report().Resolve(from, name)
	}
}

func (p *Plan) alignSite(ctx context.Context, site *site) error {
	mirrors := filter(p.restored(), func(m *Mirror) bool { return m.site == site })
	if !p.needsPoint(ctx, mirrors) {
		return nil
	}
	var all []consistent.Mirror
	resolve := p.resolver(ctx)
	for _, m := range mirrors {
		h := p.history(ctx, m)
		h.Resolve = resolve
		all = append(all, h)
	}
	found, err := consistent.Find(ctx, all)
	cut := filter(mirrors, func(m *Mirror) bool { return found.Ends[m.Name] != 0 && found.Ends[m.Name] < m.Chosen.End })
	if err != nil {
		return err
	}
	if found.Warning != "" {
		p.warn("%s", found.Warning)
	}
	site.isAligned = !found.MayDangle && len(mirrors) == len(site.mirrors) && !p.KeepAll
	if len(cut) == 0 {
		return nil
	}
	if p.KeepAll {
		p.warn("with -keep-all, a transaction that wrote to several databases may be split")
		return nil
	}
	keepAll := "to keep everything, at the risk of splitting a transaction, run: " + p.With("-keep-all")
	for _, m := range cut {
		s, end := m.Chosen, found.Ends[m.Name]
		if s.Host != "" {
			return location.Refuse(p.adviceToRunOn(s.Host)+"; or, "+keepAll,
				"mirror %s must return to a consistent point, which is in %v", m.Name, s)
		}
		p.warn("mirror %s: to split no transaction between the databases, the restore also omits %s",
			m.Name, countSpan(ctx, s.log, end, s.End))
		s.End = end
	}
	if slices.ContainsFunc(cut, func(m *Mirror) bool { return m.chosenIsServed }) && site.hasMirror((*Mirror).isSpared) {
		p.warn("a transaction that clients commit to several databases from now on may be split")
	}
	p.warn("%s", keepAll)
	return nil
}

// needsPoint reports whether the chosen histories may have ended at different moments, and cutting them to a consistent
// point can correct that.
func (p *Plan) needsPoint(ctx context.Context, mirrors []*Mirror) bool {
	some := func(is func(*Mirror) bool) bool { return slices.ContainsFunc(mirrors, is) }
	switch {
	case len(mirrors) < 2:
		return false
	case p.isWayBack(): // a way back cuts nothing, even if a mirror without a saved history had lost commits before the restore
		if some(func(m *Mirror) bool { return m.firstChoice().Kind != Saved }) {
			p.warn("the way back keeps everything, as -keep-all does, so a transaction that wrote to several databases may be split")
		}
		return false
	case some(func(m *Mirror) bool { return m.Chosen.archive != nil || m.Chosen.End < m.Chosen.Last }):
		return true // archives lag, each by its own amount
	case !some((*Mirror).isStale):
		return false // in-sync backends and saved histories have ended together
	}
	// Consistent points describe only the mirror's own history. Cutting a diverged source to such a point would discard
	// the commits for which the source was chosen.
	mayHaveDiverged := some(func(m *Mirror) bool { return m.isStale() && !m.isOwnHistory(ctx) })
	cannotBeCut := some(func(m *Mirror) bool { return m.Chosen.Kind == Backend && m.Chosen.file() == nil })
	if !mayHaveDiverged && !cannotBeCut {
		return true
	}
	for _, m := range filter(mirrors, (*Mirror).isStale) {
		p.warn("mirror %s: %v is not in sync, so a transaction that wrote to several databases may be split", m.Name, m.Chosen)
	}
	return false
}

// history returns the chosen history of m, with what is known of the transactions that it lacks.
func (p *Plan) history(ctx context.Context, m *Mirror) consistent.Mirror {
	chosen := m.Chosen
	h := consistent.Mirror{Name: m.Name, Log: chosen.log, Limit: chosen.End}
	for _, s := range m.Sources {
		if s.archive != nil {
			h.Archives = append(h.Archives, s.archive)
		}
	}
	switch halt := m.halt(); {
	case m.isStale() && !m.isOwnHistory(ctx): // it may also lack transactions before its end
	case halt != nil:
		h.Complete, h.Shared = chosen.End == halt.Last, halt.Shared
	case m.chosenIsServed:
		h.Complete, h.Shared = true, p.sharedParts(m)
	case p.At.TID == 0: // otherwise, what clients still commit is lost
		allAgree := !m.hasSource(func(s *Source) bool { return s.Kind == Backend && s.Last != chosen.End })
		isNewest := chosen.End >= max(m.newestTID(), m.record.Last.TID)
		h.Complete = isNewest && (m.isCurrent(chosen) || allAgree)
	}
	return h
}

// isStale reports whether the chosen source of m may have ended at another moment than the sources of other mirrors.
func (m *Mirror) isStale() bool {
	s := m.Chosen
	if s.Kind == Backend && !m.inSync(s) {
		return m.hasRecord() || s.member.Role != storage.RoleFull // without a record, any full backend may have been in sync
	}
	return s.Kind == Other
}

// isOwnHistory reports whether a backup, or an in-sync backend on this machine, has the end of the chosen history.
func (m *Mirror) isOwnHistory(ctx context.Context) bool {
	return m.hasSource(func(s *Source) bool {
		log, end := s.resolve(ctx, m.Chosen.End)
		if log != nil && end == m.Chosen.End {
			return true
		}
		return m.inSync(s) && examine.Has(ctx, s.log, m.Chosen.End)
	})
}
