package restore

import (
	"cmp"
	"slices"

	"github.com/zeoraid/raidstorage/internal/call/limits"
	"github.com/zeoraid/raidstorage/internal/inspect/points"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/restoring/decision"
	"github.com/zeoraid/raidstorage/storage"
)

// Mirror is the part of a plan that concerns one mirror.
type Mirror struct {
	Name    string    `json:"name"`
	Sources []*Source `json:"sources"`
	// Histories are the histories of the mirror that its in-sync backends lack.
	Histories []History `json:"histories,omitempty"`
	// Chosen is the source to restore, or nil if the mirror stays as it is. With a source, Choice is the mirror's part of
	// the decision, and Keeps describes the transactions that the restored database has.
	Chosen *Source         `json:"chosen,omitempty"`
	Choice decision.Choice `json:"choice,omitzero"`
	Keeps  Span            `json:"keeps,omitzero"`
	// Repair is the command that brings back blobs which the served history lacks, or "".
	Repair string `json:"repair,omitempty"`

	here                *config.Mirror   // the mirror's section, with only the backends of this machine
	members             []config.Storage // the backends of all hosts
	site                *site
	record              Record
	target              *Source   // the backend that becomes authoritative
	currentBackend      *Source   // see findCurrent
	jointHistory        *History  // the history that site.jointCommand restores for this mirror, or nil
	restoresDamage      bool      // see Plan.RestoresDamage
	chosenByName        bool      // -from has chosen the source
	chosenIsServed      bool      // Chosen is a backend from which clients are being served
	equivalentSources   []*Source // unless chosenIsServed, the other sources with the state of Chosen, best first
	rejectedChoice      *Source   // the source that avoidPacks has replaced by Chosen (rule O13), or nil
	mayHaveDanglingRefs bool      // a pack of another mirror may have removed objects that Chosen refers to
}

// filter returns the matching items in a new slice.
func filter[T any](items []T, matches func(T) bool) []T {
	return slices.DeleteFunc(slices.Clone(items), func(item T) bool { return !matches(item) })
}

// find returns the first matching item, or nil.
func find[T any](items []*T, matches func(*T) bool) *T {
	if i := slices.IndexFunc(items, matches); i >= 0 {
		return items[i]
	}
	return nil
}

// hasSource reports whether a source matches.
func (m *Mirror) hasSource(matches func(*Source) bool) bool {
	return slices.ContainsFunc(m.Sources, matches)
}

// lastIn returns the latest transaction in the matching sources.
func (m *Mirror) lastIn(matches func(*Source) bool) (last storage.TID) {
	for _, s := range filter(m.Sources, matches) {
		last = max(last, s.Last)
	}
	return last
}

// newestTID returns the latest transaction in a backend or backup.
func (m *Mirror) newestTID() storage.TID { return m.lastIn((*Source).isLive) }

// lastArchivedTID returns the latest transaction in a backup.
func (m *Mirror) lastArchivedTID() storage.TID { return m.lastIn((*Source).isBackup) }

// firstChoice returns the source that was chosen before avoidPacks, which may have replaced it.
func (m *Mirror) firstChoice() *Source { return cmp.Or(m.rejectedChoice, m.Chosen) }

// hasRecord reports whether the membership record of m could be read.
func (m *Mirror) hasRecord() bool { return m.record.Mirror != "" }

func (m *Mirror) inSync(s *Source) bool {
	return s.Kind == Backend && slices.Contains(m.record.InSync, s.Name)
}

// isCurrent reports whether s is an in-sync backend that still has its data.
func (m *Mirror) isCurrent(s *Source) bool {
	isEmptied := s.Last == 0 && m.newestTID() != 0
	return m.inSync(s) && !s.unreadable() && !isEmptied && s.Last >= m.record.Last.TID
}

// findCurrent returns the backend of this machine that has the served history, or nil.
func (m *Mirror) findCurrent() *Source {
	logs := filter(m.Sources, func(s *Source) bool { return m.mayBeServed(s) && s.log != nil && s.Last >= m.record.Last.TID })
	if len(logs) == 0 {
		return nil
	}
	return slices.MaxFunc(logs, func(a, b *Source) int { return cmp.Or(cmp.Compare(a.Last, b.Last), m.byCost(b, a)) })
}

// halt returns what the server has reported about the end of m, or nil if m may have committed since.
func (m *Mirror) halt() *points.Halt {
	if h := m.record.Halt; h != nil && h.Last >= max(m.newestTID(), m.record.Last.TID) {
		return h
	}
	return nil
}

// hasFailed reports whether the server has found that m cannot commit.
func (m *Mirror) hasFailed() bool { return m.record.Halt != nil && m.record.Halt.Failed }

// isUpToDate reports whether s is current, and has all that is archived.
func (m *Mirror) isUpToDate(s *Source) bool { return m.isCurrent(s) && s.Last >= m.lastArchivedTID() }

// isLost reports whether only a backup still has the data of m.
func (m *Mirror) isLost() bool {
	mayHaveData := func(s *Source) bool { return s.Kind == Backend && (s.Last != 0 || s.unreadable()) }
	return m.lastArchivedTID() != 0 && !m.hasSource(mayHaveData)
}

// writeQuorum returns the configured write quorum, or its default.
func (m *Mirror) writeQuorum() int {
	full := filter(m.members, func(v config.Storage) bool { return v.Role == storage.RoleFull })
	return cmp.Or(m.here.WriteQuorum, limits.DefaultWriteQuorum(len(full)))
}

// hasQuorum reports whether a write quorum of a standalone mirror's backends is in sync, and has all that is archived.
func (m *Mirror) hasQuorum() bool {
	counts := func(s *Source) bool { return m.inSync(s) && s.log != nil && s.Last >= m.lastArchivedTID() }
	return len(filter(m.Sources, counts)) >= m.writeQuorum()
}

// wouldReopen reports whether the server would open m again without a decision.
func (m *Mirror) wouldReopen() bool {
	quorum := min(cmp.Or(m.here.StartQuorum, m.writeQuorum()), len(m.record.InSync))
	return !m.hasFailed() && len(filter(m.Sources, m.isCurrent)) >= quorum
}
