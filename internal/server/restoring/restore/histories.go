package restore

// The preview lists every history that the site does not serve, with the command that restores it. A restore
// never gives up archived commits that no operator has given up, unless the request names its data (rule B19).

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/restoring/decision"
	"github.com/zeoraid/raidstorage/internal/server/restoring/examine"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/storage"
)

// runSeparator divides the runs of several mirrors in the value of -run. It needs no quotes.
const runSeparator = "+"

// History is a history of a mirror that its in-sync backends do not have.
type History struct {
	Source string      `json:"source"`
	Run    string      `json:"run,omitempty"` // empty for the current timeline of an archive, and outside archives
	Last   storage.TID `json:"last"`
	// Missing means that the history has archived commits that the mirror lacks, and that no operator has given up.
	Missing bool `json:"missing,omitempty"`
	// Foreign means that it is the history of another database.
	Foreign bool `json:"foreign,omitempty"`
	// Command previews the restore of the history. It is empty if the archive cannot restore any of it, or belongs to
	// another mirror.
	Command string `json:"command,omitempty"`

	source *Source
	host   string // the host to run Command on
}

// String returns the source and any run.
func (h History) String() string {
	if h.Run != "" {
		return "run " + h.Run + " of " + h.Source
	}
	return h.Source
}

// isUndecided reports whether the archive keeps h until an operator decides.
func (h History) isUndecided() bool { return h.Missing && h.Run != "" }

// listHistories sets Mirror.Histories and Plan.Together.
func (p *Plan) listHistories(ctx context.Context) error {
	for _, m := range p.Mirrors {
		for _, s := range m.Sources {
			host := cmp.Or(m.hostFor(s), localHost(p.Config))
			if s.Foreign {
				h := History{Source: s.String(), Last: s.Last, Foreign: true, source: s, host: host}
				if owner, err := examine.Ask(ctx, s.archive.Ownership); err != nil || !p.hasMirrorID(owner.ID) {
					h.Command = p.previewCommand(m, s) // the server may have been started empty by mistake
				}
				m.Histories = append(m.Histories, h)
				continue
			}
			if s.hasData() && p.isUnserved(ctx, m, s) {
				m.Histories = append(m.Histories, History{
					Source:  s.String(),
					Last:    s.Last,
					Missing: s.isBackup(),
					Command: p.previewCommand(m, s),
					source:  s,
					host:    host,
				})
			}
			for _, t := range s.timelines[min(1, len(s.timelines)):] {
				m.Histories = append(m.Histories, History{
					Source:  s.String(),
					Run:     t.Run,
					Last:    t.Last,
					Missing: t.Undecided,
					Command: p.offerRun(m, s, t),
					source:  s,
					host:    host,
				})
			}
		}
	}
	for _, s := range p.sites {
		p.offerJointRestore(ctx, s)
	}
	for _, m := range p.Mirrors {
		if p.wantsNewest() && p.covers(m) {
			m.advanceBackups(ctx)
		}
	}
	return nil
}

// isUnserved reports whether s is known to end with a transaction that the in-sync backends lack.
func (p *Plan) isUnserved(ctx context.Context, m *Mirror, s *Source) bool {
	served := filter(m.Sources, func(b *Source) bool { return m.inSync(b) && !b.unreadable() })
	local := find(served, func(b *Source) bool { return b.log != nil })
	isLater := !slices.ContainsFunc(served, func(b *Source) bool { return b.Last >= s.Last })
	switch {
	case s.Kind == Saved:
		return local == nil || !examine.Has(ctx, local.log, s.Last)
	case len(served) == 0, m.inSync(s):
		return false
	case s.Kind == Backend: // on a busy site, a backend that was read later can seem to be ahead
		return local != nil && !isLater && !examine.MayHaveHad(ctx, local.log, s.Last, storage.MaxTID)
	case isLater:
		return true
	case local != nil:
		return !examine.Has(ctx, local.log, s.Last) && examine.Relate(ctx, s.archive, local.log) != archive.Current
	}
	owner, err := examine.Ask(ctx, s.archive.Ownership) // only other hosts can read the served log
	// Another owner proves nothing yet: a refounded cluster also has another id, until it has adopted the archive.
	return err == nil && owner.ID != m.record.Mirror && !p.isServedElsewhere(ctx, m, s.Last)
}

// isServedElsewhere reports whether a host finds the transaction tid in an in-sync backend of m.
func (p *Plan) isServedElsewhere(ctx context.Context, m *Mirror, tid storage.TID) bool {
	if p.Config.Cluster == nil {
		return false
	}
	peers, _ := askHosts(ctx, p.Config.Cluster, tid) // without an answer, the operator decides
	defer closePeers(peers)
	hasTID := func(s *Source) bool { return m.inSync(s) && s.End == tid }
	return slices.ContainsFunc(peers, func(v *peer) bool { return slices.ContainsFunc(v.Sources[m.Name], hasTID) })
}

// previewCommand returns the command that previews the restore of s.
func (p *Plan) previewCommand(m *Mirror, s *Source, flags ...string) string {
	flags = append([]string{"-from", m.fromArgument(s)}, flags...)
	if len(p.Mirrors) > 1 {
		flags = append([]string{"-mirror", m.Name}, flags...)
	}
	return p.commandFor(m, s, flags)
}

// hostFor returns a host that can restore s, because it can read s and has a backend of m. "" means this host.
func (m *Mirror) hostFor(s *Source) string {
	remoteSource := find(m.Sources, (*Source).isOnRunningHost)
	needsOtherHost := s.isBackup() && m.chooseTarget() == nil
	if needsOtherHost && remoteSource != nil {
		return remoteSource.Host
	}
	return s.Host
}

// commandFor returns a command for a host that can restore s.
func (p *Plan) commandFor(m *Mirror, s *Source, flags []string) string {
	if host := m.hostFor(s); host != "" {
		return command(p.Config, host, flags)
	}
	if p.Options.KeyFile != "" {
		flags = append(flags, "-key-file", p.Options.KeyFile)
	}
	return Command(p.Config, flags...)
}

// offerRun returns the command that previews the restore of as much of t as is restorable, or "".
func (p *Plan) offerRun(m *Mirror, s *Source, t archive.Timeline) string {
	if len(t.Ranges) == 0 {
		return ""
	}
	if through := t.Ranges[len(t.Ranges)-1].Through; through != t.Last {
		return p.previewCommand(m, s, "-run", t.Run, "-at", through.String())
	}
	return p.previewCommand(m, s, "-run", t.Run)
}

// offerJointRestore sets site.jointCommand and Mirror.jointHistory if several mirrors of s have left a timeline at once.
// Their archives lag by different amounts, and only a common restore finds a consistent point.
func (p *Plan) offerJointRestore(ctx context.Context, s *site) {
	var all []History
	for _, m := range s.mirrors {
		timelines := filter(m.Histories, func(h History) bool { return h.Run != "" && h.Command != "" })
		if len(timelines) > 0 {
			m.jointHistory = new(slices.MaxFunc(timelines, byUrgency))
			all = append(all, *m.jointHistory)
		}
	}
	var flags, runs []string
	var last *Mirror
	for _, m := range s.mirrors {
		if m.jointHistory == nil || !endedTogether(ctx, *m.jointHistory, slices.MaxFunc(all, byUrgency)) {
			m.jointHistory = nil
			continue
		}
		last = m
		flags = append(flags, "-mirror", m.Name, "-from", m.fromArgument(m.jointHistory.source))
		runs = append(runs, m.jointHistory.Run)
	}
	if len(runs) > 1 {
		s.jointHost = last.jointHistory.host
		s.jointCommand = p.commandFor(last, last.jointHistory.source, append(flags, "-run", strings.Join(runs, runSeparator)))
		p.Together = cmp.Or(p.Together, s.jointCommand)
	}
}

// byUrgency orders timelines from the least to the most urgent: undecided timelines follow all others, and otherwise the
// later end follows the earlier.
func byUrgency(a, b History) int {
	return cmp.Or(compareBools(a.Missing, b.Missing), cmp.Compare(a.Last, b.Last))
}

// endedTogether reports whether two timelines of different mirrors were left at once: both are undecided, or no client has
// committed to the mirror of the earlier timeline between the two ends.
func endedTogether(ctx context.Context, a, b History) bool {
	if a.Last > b.Last {
		a, b = b, a
	}
	bothUndecided := a.Missing && b.Missing
	if bothUndecided || a.Last == b.Last {
		return true
	}
	current := a.source.currentTimeline(ctx)
	return current != nil && !hasClientCommit(ctx, current, a.Last, b.Last)
}

// takesJoint reports whether the plan restores m to m.jointHistory.
func (m *Mirror) takesJoint() bool {
	h, s := m.jointHistory, m.Chosen
	if h == nil || s == nil {
		return false
	}
	isSameRun := s == h.source && s.place.Run == h.Run
	return s.Last == h.Last || isSameRun
}

// leavesJoint reports whether m has a joint history that the plan does not restore.
func (m *Mirror) leavesJoint() bool { return m.jointHistory != nil && !m.takesJoint() }

// splitsJoint reports whether the plan restores the joint histories of some mirrors of s, but not of all.
func (s *site) splitsJoint() bool {
	return s.hasMirror((*Mirror).takesJoint) && s.hasMirror((*Mirror).leavesJoint)
}

// reviseOffers drops the offers that the plan fulfils, and sets Plan.Closing.
func (p *Plan) reviseOffers(ctx context.Context) error {
	for _, m := range p.Mirrors {
		chosen := m.Chosen
		m.Histories = slices.DeleteFunc(m.Histories, func(h History) bool {
			isMissingCurrentTimeline := h.Missing && h.Run == ""
			isInOtherSource := chosen != nil && h.source != chosen
			return isMissingCurrentTimeline && isInOtherSource && chosen.hasTransaction(ctx, h.Last)
		})
	}
	p.Together = ""
	for _, s := range p.sites {
		omitted := namesOf(filter(s.mirrors, (*Mirror).leavesJoint))
		switch {
		case len(omitted) == 0:
			s.jointCommand = ""
		case s.jointCommand == "" || p.Closing != "":
		case s.splitsJoint():
			p.Closing = fmt.Sprintf("such a history also exists for mirror %s, and without it, references between the databases can lead to wrong objects; %s",
				strings.Join(omitted, " and mirror "), s.jointLine())
			s.isInClosing = true
		case p.Empty() && s.hasMirror((*Mirror).lacksCommits):
			p.Closing = s.jointLine()
			s.isInClosing = true
		}
		p.Together = cmp.Or(p.Together, s.jointCommand)
	}
	return nil
}

// examineBackup examines the archive of a <backup> section of m. Of the runs that the request names, it takes
// the one that is in this archive.
func (p *Plan) examineBackup(ctx context.Context, m *Mirror, b config.Backup) (s *Source) {
	place := examine.BackupLocation(b)
	place.KeyFile = cmp.Or(p.Options.KeyFile, b.KeyFile)
	place.BaseBefore = p.Options.BaseBefore
	if p.covers(m) {
		place.Run = p.Options.Run
	}
	for run := range strings.SplitSeq(place.Run, runSeparator) {
		s = &Source{Kind: Backup, Name: b.Name, place: place}
		s.place.Run = run
		if s.examineArchive(ctx, p.At.TID).End != 0 {
			break
		}
	}
	return s
}

// advanceBackups switches each backup source to an undecided timeline that continues the backup's current timeline,
// because that is the newest history in the backup. An undecided timeline continues the current one until a client
// commits.
func (m *Mirror) advanceBackups(ctx context.Context) {
	for _, h := range m.Histories {
		if s := h.source; h.isUndecided() && h.Last > m.newestTID() {
			later := *s
			later.place.Run = h.Run
			later.examineArchive(ctx, 0)
			if later.End == h.Last && examine.Has(ctx, later.log, s.Last) {
				later.Last = h.Last
				*s = later
			}
		}
	}
}

// lostTimelines returns the undecided timelines that the chosen source does not bring back.
func (m *Mirror) lostTimelines(ctx context.Context) []History {
	return filter(m.Histories, func(h History) bool { return h.isUndecided() && !m.Chosen.hasTransaction(ctx, h.Last) })
}

// checkUndecided refuses to give up an undecided timeline by default.
func (p *Plan) checkUndecided(ctx context.Context, m *Mirror) error {
	if lost := m.lostTimelines(ctx); len(lost) > 0 && p.takesNewest(m) {
		return location.Refuse("choose one of the listed histories or, to accept the loss, run: "+p.commandFrom(m, m.Chosen),
			"%v has commits that %v lacks", lost[0], m.Chosen)
	}
	return nil
}

// warnOfUndecided names the undecided timelines whose loss the restore accepts.
func (p *Plan) warnOfUndecided(ctx context.Context) error {
	for _, m := range p.restored() {
		for _, h := range m.lostTimelines(ctx) {
			p.warn("mirror %s: the restore accepts the loss of commits in %v, up to %s, which then expire", m.Name, h, when(h.Last))
		}
	}
	return nil
}

// LacksCommits reports whether a mirror lacks archived commits that no operator has given up.
func (p *Plan) LacksCommits() bool { return slices.ContainsFunc(p.Mirrors, (*Mirror).lacksCommits) }

func (m *Mirror) lacksCommits() bool {
	return slices.ContainsFunc(m.Histories, func(h History) bool { return h.Missing })
}

// LeavesCommits reports whether a mirror that the request covers stays as it is, although it lacks archived commits that
// no operator has given up.
func (p *Plan) LeavesCommits() bool { return p.leavesMirrorWith((*Mirror).lacksCommits) }

// LeavesForeign is like LeavesCommits for a mirror whose backup holds another database.
func (p *Plan) LeavesForeign() bool { return p.leavesMirrorWith((*Mirror).hasForeign) }

// leavesMirrorWith reports whether a mirror that the request covers stays as it is, although it has a fault.
func (p *Plan) leavesMirrorWith(hasFault func(*Mirror) bool) bool {
	// The leader has decided about the data, but may not have adopted the archives yet.
	otherHostLeads := p.leader != nil && p.leader != p.self
	onlyJoinsCluster := p.Refound && otherHostLeads && len(p.restored()) == 0
	if onlyJoinsCluster {
		return false
	}
	return slices.ContainsFunc(p.Mirrors, func(m *Mirror) bool {
		stays := m.Chosen == nil && !p.isCarried(m.Name)
		return p.covers(m) && stays && hasFault(m)
	})
}

// HasForeign reports whether a backup holds another database than its mirror.
func (p *Plan) HasForeign() bool { return slices.ContainsFunc(p.Mirrors, (*Mirror).hasForeign) }

func (m *Mirror) hasForeign() bool {
	return slices.ContainsFunc(m.Histories, func(h History) bool { return h.Foreign })
}

// historyLines returns the lines of the preview for m.Histories.
func (m *Mirror) historyLines() (lines []string) {
	for _, h := range m.Histories {
		if h.source == m.Chosen && h.Run == "" && h.Last == m.Choice.End { // the preview is about it
			continue
		}
		label, advice := "other", "it cannot be restored"
		if h.Missing {
			label = "missing"
		}
		switch {
		case h.Foreign && h.Command != "":
			label, advice = "foreign", "it holds another database, so check its url; "+decision.Advice("to preview replacing this mirror's by it", h.host, h.Command)
		case h.Foreign:
			label, advice = "foreign", "it holds the database of another mirror, so check its url"
		case h.Command != "":
			advice = decision.Advice("to preview it", h.host, h.Command)
		}
		lines = append(lines, fmt.Sprintf("  %-9s %v ends at %s; %s", label, h, when(h.Last), advice))
	}
	return lines
}

// jointLine returns the line of the preview for s.jointCommand.
func (s *site) jointLine() string {
	label := "other"
	if s.hasMirror(func(m *Mirror) bool { return m.jointHistory != nil && m.jointHistory.Missing }) {
		label = "missing"
	}
	return decision.Advice("to preview the "+label+" histories together, which splits no transaction", s.jointHost, s.jointCommand)
}
