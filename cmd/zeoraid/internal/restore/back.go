package restore

// The way back is a restore to the moment before another one, at which the saved histories end (rule O18).

import (
	"context"
	"slices"

	"github.com/zeoraid/raidstorage/cmd/zeoraid/internal/decision"
	"github.com/zeoraid/raidstorage/cmd/zeoraid/internal/examine"
	"github.com/zeoraid/raidstorage/config"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
)

// WayBackCommand returns the command line that takes d back, or "" if there is none.
func WayBackCommand(cfg *config.Config, d *decision.Decision) string {
	// The other mirrors have nothing to get back, and would only lose their later commits (rule O14).
	hasWayBack := func(c decision.Choice) bool { return c.Discards() || c.SavedLogPath != "" }
	affected := &decision.Decision{Choices: filter(d.Choices, hasWayBack)}
	if len(affected.Choices) == 0 {
		return ""
	}
	var flags []string
	wayBackTID := affected.WayBackTID()
	if wayBackTID != 0 {
		flags = []string{"-at", wayBackTID.String()}
	}
	isUnaffected := func(v config.Storage) bool { return affected.Choice(v.Name) == nil }
	if slices.ContainsFunc(cfg.Storages, isUnaffected) {
		for _, c := range affected.Choices {
			flags = append(flags, "-mirror", c.Mirror)
		}
	}
	for _, c := range affected.Choices {
		// At that time, the restored history of this mirror has later transactions than the replaced one.
		restoredEndsLater := c.ReplacedEnd < min(c.End, wayBackTID)
		onlyFilesDiffer := !c.Discards()
		if c.SavedLogPath != "" && (restoredEndsLater || onlyFilesDiffer) {
			flags = append(flags, "-from", cmdline.Path(c.SavedLogPath))
		}
	}
	return Command(cfg, flags...)
}

// isWayBack reports whether the request takes a restore back.
func (p *Plan) isWayBack() bool {
	return slices.ContainsFunc(p.restored(), func(m *Mirror) bool {
		s := m.firstChoice()
		return s.Kind == Saved && s.Last == p.At.TID
	})
}

// lastServed returns the backend with the history that clients have seen last, or nil.
func (m *Mirror) lastServed() (best *Source) {
	hasInSyncData := m.hasSource(func(s *Source) bool { return m.inSync(s) && s.hasData() })
	for _, s := range m.Sources {
		mayHaveServed := m.inSync(s) || (!hasInSyncData && s != m.Chosen)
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

// planWayBack sets Choice.ReplacedEnd and Choice.SavedLogPath where the latest tid that was found is not the way back.
func (p *Plan) planWayBack(ctx context.Context) error {
	for _, m := range p.restored() {
		m.recordReplacedHistory(ctx)
	}
	return nil
}

func (m *Mirror) recordReplacedHistory(ctx context.Context) {
	served := m.lastServed()
	if served == nil {
		return
	}
	if m.onlyReplacesFiles(served) {
		m.Choice.SavedLogPath = Staging(m.target.file()).NextSavedLogPath()
	}
	hasForeignArchive := m.hasSource(func(s *Source) bool { return s.Foreign })
	seenMayBeOtherHistory := served.Forked || hasForeignArchive
	if !seenMayBeOtherHistory {
		return
	}
	m.Choice.ReplacedEnd = served.Last
	if served.file() != nil {
		m.Choice.SavedLogPath = Staging(served.file()).NextSavedLogPath()
	}
	for _, s := range m.Sources {
		if s == m.Chosen || s.Last <= m.Choice.ReplacedEnd {
			continue
		}
		archiveContinuesServed := examine.Has(ctx, s.currentTimeline(ctx), served.Last)
		if archiveContinuesServed { // the backend was stale
			m.Choice.ReplacedEnd = s.Last
			m.Choice.SavedLogPath = ""
		}
	}
}
