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

// Back returns the command line that takes d back, or "" if there is none.
func Back(cfg *config.Config, d *decision.Decision) string {
	// The other mirrors have nothing to get back, and would only lose their later commits (rule O14).
	d = &decision.Decision{Choices: filter(d.Choices, func(c decision.Choice) bool { return c.Discards() || c.Kept != "" })}
	if len(d.Choices) == 0 {
		return ""
	}
	var flags []string
	if d.Before() != 0 {
		flags = []string{"-at", d.Before().String()}
	}
	if slices.ContainsFunc(cfg.Storages, func(v config.Storage) bool { return d.Choice(v.Name) == nil }) {
		for _, c := range d.Choices {
			flags = append(flags, "-mirror", c.Mirror)
		}
	}
	for _, c := range d.Choices {
		// At that time, the restored history of this mirror has later transactions than the replaced one.
		isOvertaken := c.Replaces < min(c.End, d.Before())
		if c.Kept != "" && (isOvertaken || !c.Discards()) {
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

// onlyReplacesFiles reports whether other files take the place of the served ones, and discard no transaction. Their blobs
// can still differ, and no time distinguishes the two histories.
func (m *Mirror) onlyReplacesFiles(served *Source) bool {
	isOtherCopy := m.Chosen.Kind == Other || m.Chosen.wasSetAside()
	return isOtherCopy && m.Choice.Staged && !m.Choice.Discards() && m.target.Last == served.Last
}

// planWayBack sets Choice.Replaces and Choice.Kept where the latest tid that was found is not the way back.
func (p *Plan) planWayBack(ctx context.Context) error {
	for _, m := range p.restored() {
		hasForeign := m.has(func(s *Source) bool { return s.Foreign })
		s := m.lastServed()
		if s != nil && m.onlyReplacesFiles(s) {
			m.Choice.Kept = Staging(m.target.file()).NextSaved()
		}
		if s == nil || !s.Forked && !hasForeign {
			continue
		}
		m.Choice.Replaces = s.Last
		if s.file() != nil {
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
