package restore

// The "way back" is the command that reverses a restore (rule O18). A restore saves the histories that it replaces. To
// reverse it, the operator restores again, with -at set to the last tid of those histories. If that tid alone would select
// other data, the command also names the saved log with -from.

import (
	"context"
	"slices"

	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/restoring/decision"
	"github.com/zeoraid/raidstorage/internal/server/restoring/examine"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
)

// WayBackCommand returns the command line that reverses the restore d, or "" if d has replaced nothing.
func WayBackCommand(cfg *config.Config, d *decision.Decision) string {
	// Skip the mirrors that have lost nothing: restoring them again would only discard their later commits (rule O14).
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
		// Name the saved log in the two cases where -at alone may not select it. -at takes the latest state up to
		// wayBackTID, which is the restored history if that ends later than the replaced one. And if only the files
		// differ, both copies end at the same tid.
		restoredEndsLater := c.ReplacedEnd < min(c.End, wayBackTID)
		onlyFilesDiffer := !c.Discards()
		if c.SavedLogPath != "" && (restoredEndsLater || onlyFilesDiffer) {
			flags = append(flags, "-from", cmdline.Path(c.SavedLogPath))
		}
	}
	return Command(cfg, flags...)
}

// isWayBack reports whether the request reverses an earlier restore: for some mirror, it selects a saved history that ends
// exactly at the requested tid.
func (p *Plan) isWayBack() bool {
	return slices.ContainsFunc(p.restored(), func(m *Mirror) bool {
		s := m.firstChoice()
		return s.Kind == Saved && s.Last == p.At.TID
	})
}

// lastServed returns the backend with the history that clients have seen last, or nil. That is the newest in-sync backend.
// If no in-sync backend has data, it is the newest backend other than the chosen source. The target wins a tie.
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

// onlyReplacesFiles reports whether the restore installs another copy of the served history, and discards no transaction.
// The blobs of the two copies can still differ, but -at cannot select the old copy.
func (m *Mirror) onlyReplacesFiles(served *Source) bool {
	isOtherCopy := m.Chosen.Kind == Other || m.Chosen.wasSetAside()
	return isOtherCopy && m.Choice.Staged && !m.Choice.Discards() && m.target.Last == served.Last
}

// planWayBack records in each Choice what WayBackCommand needs.
func (p *Plan) planWayBack(ctx context.Context) error {
	for _, m := range p.restored() {
		m.recordReplacedHistory(ctx)
	}
	return nil
}

// recordReplacedHistory sets Choice.ReplacedEnd and Choice.SavedLogPath where they are needed. Normally they are not,
// because the way back leads to Choice.Seen, the latest tid in any backend or backup. But that tid may belong to another
// history than the served one, or to two copies of it.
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
	// Only archives matter here: currentTimeline returns nil for any other source.
	for _, s := range m.Sources {
		if s == m.Chosen || s.Last <= m.Choice.ReplacedEnd {
			continue
		}
		archiveContinuesServed := examine.Has(ctx, s.currentTimeline(ctx), served.Last)
		if archiveContinuesServed { // the backend was stale, so the way back leads to the archive's end
			m.Choice.ReplacedEnd = s.Last
			m.Choice.SavedLogPath = ""
		}
	}
}
