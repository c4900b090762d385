package restore

// The way back is a restore to the moment before another one, at which the saved histories end (rule O18).

import (
	"cmp"
	"context"
	"slices"

	"github.com/zeoraid/raidstorage/cmd/zeoraid/internal/decision"
	"github.com/zeoraid/raidstorage/cmd/zeoraid/internal/examine"
	"github.com/zeoraid/raidstorage/config"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
)

// Back returns the command line that takes d back. [decision.Decision.Before] must not be 0.
func Back(cfg *config.Config, d *decision.Decision) string {
	// The other mirrors have nothing to get back, and would only lose their later commits (rule O14).
	d = &decision.Decision{Choices: filter(d.Choices, decision.Choice.Discards)}
	flags := []string{"-at", d.Before().String()}
	if slices.ContainsFunc(cfg.Storages, func(v config.Storage) bool { return d.Choice(v.Name) == nil }) {
		for _, c := range d.Choices {
			flags = append(flags, "-mirror", c.Mirror)
		}
	}
	for _, c := range d.Choices {
		// At that time, the restored history of this mirror has later transactions than the replaced one.
		if c.Kept != "" && c.Replaces < min(c.End, d.Before()) {
			flags = append(flags, "-from", cmdline.Path(c.Kept))
		}
	}
	return Command(cfg, flags...)
}

// isWayBack reports whether the request takes a restore back.
func (p *Plan) isWayBack() bool {
	return slices.ContainsFunc(p.restored(), func(m *Mirror) bool {
		s := cmp.Or(m.avoided, m.Chosen)
		return s.Kind == Saved && s.Last == p.At.TID
	})
}

// lastServed returns the backend with the history that clients have seen last, or nil.
func (m *Mirror) lastServed() (best *Source) {
	isKnown := m.has(func(s *Source) bool { return m.inSync(s) && s.hasData() })
	for _, s := range m.Sources {
		mayHaveServed := m.inSync(s) || (!isKnown && s != m.Chosen)
		isCandidate := s.Kind == Backend && s.hasData() && mayHaveServed
		isBetter := best == nil || s.Last > best.Last || (s.Last == best.Last && s == m.target)
		if isCandidate && isBetter {
			best = s
		}
	}
	return best
}

// planWayBack sets Choice.Replaces and Choice.Kept where the latest tid that was found is not the way back.
func (p *Plan) planWayBack(ctx context.Context) error {
	for _, m := range p.restored() {
		hasForeign := m.has(func(s *Source) bool { return s.Foreign })
		s := m.lastServed()
		if s == nil || !s.Forked && !hasForeign {
			continue
		}
		if m.Choice.Replaces = s.Last; s.file() != nil {
			m.Choice.Kept = Staging(s.file()).NextSaved()
		}
		for _, b := range m.Sources {
			if b == m.Chosen || b.Last <= m.Choice.Replaces {
				continue
			}
			if archived, _ := b.resolve(ctx, 0); examine.Has(ctx, archived, s.Last) { // the backend was stale
				m.Choice.Replaces, m.Choice.Kept = b.Last, ""
			}
		}
	}
	return nil
}
