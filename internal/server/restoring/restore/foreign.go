package restore

// A backup's URL, or -from, can name the archive of another database. Comparing tids does not reveal that, because a pack
// of either database would explain why the other's tids are absent (rule O18).

import (
	"context"
	"fmt"
	"slices"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/server/restoring/examine"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
)

// identify sets Source.Foreign for the backups.
func (p *Plan) identify(ctx context.Context) error {
	for _, m := range p.Mirrors {
		for _, s := range m.Sources {
			s.Foreign = p.isForeign(ctx, m, s)
		}
	}
	return nil
}

// isForeign reports whether s is an archive that is shown to hold another database than the backends of m.
func (p *Plan) isForeign(ctx context.Context, m *Mirror, s *Source) bool {
	if s.archive == nil || !s.hasData() {
		return false
	}
	isBackend := func(b *Source) bool { return b.Kind == Backend }
	logs := filter(m.Sources, func(b *Source) bool { return isBackend(b) && b.log != nil && b.hasData() })
	if len(logs) > 0 {
		return !slices.ContainsFunc(logs, func(b *Source) bool { return examine.Relate(ctx, s.archive, b.log) != archive.Unrelated })
	}
	// Without a log to compare, the archive's owner decides. An owner that has replaced this mirror has this mirror's
	// transactions, so its archive is not foreign.
	owner, err := examine.Ask(ctx, s.archive.Ownership)
	if err != nil || owner.ID == "" {
		return false
	}
	if owner.ID == m.record.Mirror || owner.Replaced(m.record.Mirror) {
		return false
	}
	if p.hasMirrorID(owner.ID) {
		return true
	}
	lastKnownTID := max(m.record.Last.TID, m.lastIn(isBackend))
	wasStartedEmpty := m.hasSource(func(b *Source) bool { return isBackend(b) && b.Last != 0 && b.Blank })
	hasKnownHistory := lastKnownTID != 0 && !wasStartedEmpty && m.hasRecord()
	if !hasKnownHistory || owner.Adopted {
		return false
	}
	log, end := s.resolve(ctx, lastKnownTID)
	lacksKnownTID := log != nil && end != lastKnownTID
	return lacksKnownTID && lastKnownTID < s.Last
}

// hasMirrorID reports whether the owner of an archive is a mirror of this server.
func (p *Plan) hasMirrorID(id string) bool {
	return id != "" && slices.ContainsFunc(p.Mirrors, func(m *Mirror) bool { return m.record.Mirror == id })
}

// refuseForeign leaves the choice between the backends of m and the archive s to the operator.
func (p *Plan) refuseForeign(m *Mirror, s *Source) error {
	return location.Refuse("check its url; to keep the database of the backends, name one of them with -from; to replace it, run: "+p.commandFrom(m, s),
		"%v holds another database", s)
}

// checkForeign refuses to replace a database by another database, unless the operator has named the source (rule O5).
func (p *Plan) checkForeign(ctx context.Context) error {
	for _, m := range p.restored() {
		s := m.Chosen
		if s.Kind == Other {
			s.Foreign = p.isForeign(ctx, m, s)
		}
		isNamedByTID := p.At.Named && s.End == p.At.TID
		isNamed := m.chosenByName || p.Options.Run != "" || isNamedByTID
		if s.Foreign && !isNamed {
			return fmt.Errorf("mirror %s: %w", m.Name, p.refuseForeign(m, s))
		} else if s.Foreign {
			p.warn("mirror %s: %v holds another database, which replaces this mirror's entirely; check that it is the right database", m.Name, s)
		}
	}
	return nil
}

// warnOfStoppedBackups names the backups that will refuse the restored database.
func (p *Plan) warnOfStoppedBackups(ctx context.Context) error {
	for _, m := range p.restored() {
		for _, s := range m.Sources {
			if s.isBackup() && s.wouldRefuse(ctx, m.Chosen) {
				p.warn("mirror %s: %v holds another database than the restored one, so the backup will stop, and with it all packs; "+
					"give it the url of a new archive, create that with zeoraid backup init, and reload", m.Name, s)
			}
		}
	}
	return nil
}

// wouldRefuse reports whether s is an archive that is shown to hold another database than chosen.
func (s *Source) wouldRefuse(ctx context.Context, chosen *Source) bool {
	isArchiveWithData := s.archive != nil && s.hasData()
	if s == chosen || !isArchiveWithData || chosen.log == nil {
		return false
	}
	onlyChosenIsForeign := chosen.Foreign && !s.Foreign
	return onlyChosenIsForeign || examine.Relate(ctx, s.archive, chosen.log) == archive.Unrelated
}
