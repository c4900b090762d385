package restore

// The source of a mirror is chosen in these steps:
//
//  1. choose continues an unfinished restore, and leaves a healthy site alone unless the request selects data.
//  2. chooseNamed takes a source that -from names, because the operator has decided.
//  3. chooseFor decides whether each other mirror is restored. One that serves the requested history keeps it.
//  4. chooseNewest drops the sources that Request.excludes. It keeps those with the latest state at the
//     requested time, because they lose the fewest commits, and takes the first by Mirror.cost that opens.
//     If only another host has that state, the command refuses and names that host.
//  5. checkNewest and checkUndecided refuse that choice if it would give up another history.

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/disk/savedlog"
	"github.com/zeoraid/raidstorage/internal/replica/packtime"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/restoring/decision"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
	"github.com/zeoraid/raidstorage/storage"
)

// choose sets Mirror.Chosen and Plan.Carried.
func (p *Plan) choose(ctx context.Context) error {
	p.halfRestored = p.isHalfRestored(ctx)
	wasSuperseded := !p.Running && p.Earlier != nil && p.Earlier.State == decision.Begun
	switch {
	case p.continuesEarlier():
		p.Carried = p.Earlier.Choices // the newest history of a half-restored site is a mixture
		return p.eachMirror(ctx, p.addIfLost)
	case p.wantsNewest() && p.isHealthy():
		return nil
	case p.wantsNewest() && wasSuperseded:
		return location.Refuse("start this server, which gives that restore up; repeat the command if no database is served then",
			"clients have committed since the unfinished restore")
	case p.silentMajority != nil && !p.givesUpHosts(ctx):
		return p.silentMajority
	}
	for _, from := range p.From {
		if err := p.chooseNamed(ctx, from); err != nil {
			return err
		}
	}
	if err := p.eachMirror(ctx, p.chooseFor); err != nil {
		return err
	}
	p.warnOfClock()
	return p.checkChosen()
}

// eachMirror calls step for each mirror. It stops at the first error, and adds the mirror's name to it.
func (p *Plan) eachMirror(ctx context.Context, step func(context.Context, *Mirror) error) error {
	for _, m := range p.Mirrors {
		if err := step(ctx, m); err != nil {
			return fmt.Errorf("mirror %s: %w", m.Name, err)
		}
	}
	return nil
}

// chooseFor chooses the source of m according to the first reason to restore m that applies. If none applies, m stays as
// it is.
func (p *Plan) chooseFor(ctx context.Context, m *Mirror) error {
	earlier := p.Earlier.Choice(m.Name)
	served := p.servedBackend(m)
	isRequested := p.covers(m) && (len(p.From) == 0 || p.At.TID != 0)
	isPending := p.Earlier.Active() && earlier != nil && (p.halfRestored || m.newestTID() <= earlier.Seen)
	cannotStart := p.Refound || (p.covers(m) && !p.mayStart(m))
	switch {
	case m.chosenByName:
		return p.open(ctx, m)
	case isRequested && served != nil:
		m.Chosen, m.chosenIsServed = served, true
	case isRequested:
		return p.chooseNewest(ctx, m)
	case isPending:
		p.Carried = append(p.Carried, *earlier)
	case cannotStart:
		return p.chooseNewest(ctx, m)
	}
	return nil
}

// checkChosen refuses the plan if no chosen source has data, or if all end before a transaction that -at names.
func (p *Plan) checkChosen() error {
	var hasData, hasTID, passesTID bool
	for _, m := range p.restored() {
		hasData = hasData || m.Chosen.hasData()
		hasTID = hasTID || m.Chosen.End == p.At.TID
		passesTID = passesTID || m.Chosen.Last > p.At.TID
	}
	switch {
	case !hasData:
		return location.Refuse("mount any missing disk, start any missing host, or name a source with -from",
			"no reachable backend or backup holds data")
	case !p.At.Named || hasTID:
		return nil
	case !passesTID:
		return location.Refuse("check the tid, or start any missing host", "no source reaches transaction %s", when(p.At.TID))
	}
	p.warn("no chosen history has transaction %v; the state before it is restored", p.At.TID)
	return nil
}

// warnOfClock warns if transactions are dated in the future, so that -at may omit work from before that time.
func (p *Plan) warnOfClock() {
	isAhead := func(m *Mirror) bool { return packtime.Ahead(m.newestTID(), time.Now()) }
	for _, m := range p.restored() {
		if ahead := find(p.restored(), isAhead); ahead != nil && !isAhead(m) && p.At.TID != 0 {
			p.warn("mirror %s: after the restore, its commits may be dated in the future too, like those of mirror %s", m.Name, ahead.Name)
		}
		last := m.lastIn(func(*Source) bool { return true })
		lacksTID := p.At.Named && m.Chosen.End != p.At.TID
		if warning := p.At.ClockWarning(last); warning != "" {
			p.warn("mirror %s: %s", m.Name, warning)
		} else if lacksTID && packtime.Ahead(max(last, p.At.TID), time.Now()) {
			p.warn("mirror %s: transactions are dated in the future, so %v may denote another moment in this mirror; check where it ends", m.Name, p.At.TID)
		}
	}
}

// givesUpHosts reports whether the request accepts the loss of the hosts that do not answer, which may only be stopped or
// cut off. A request for the newest history accepts it. A request that selects data does not, unless it only names
// sources, and the newest history cannot be restored without naming one.
func (p *Plan) givesUpHosts(ctx context.Context) bool {
	namesOnlySources := len(p.From) > 0 && p.At.TID == 0
	if !namesOnlySources {
		return p.wantsNewest()
	}
	trial := *p
	trial.From, trial.Warnings = nil, nil
	needsChoice := slices.ContainsFunc(p.Mirrors, func(m *Mirror) bool { return trial.chooseNewest(ctx, new(*m)) != nil })
	hasData := slices.ContainsFunc(p.Mirrors, func(m *Mirror) bool { return m.newestTID() != 0 })
	return needsChoice || !hasData
}

// isHealthy reports whether the site already serves the newest history of every mirror.
func (p *Plan) isHealthy() bool {
	if p.Config.Cluster != nil {
		return p.leader != nil && p.leader.Quorum && (p.leader.Commits || p.Refound)
	}
	return p.Running && !slices.ContainsFunc(p.Mirrors, func(m *Mirror) bool { return !m.hasQuorum() })
}

// mayStart reports whether m can be expected to start without a decision. If one mirror cannot start, the server serves
// none.
func (p *Plan) mayStart(m *Mirror) bool {
	switch {
	case p.isServing():
		return m.wouldReopen() && m.hasSource(m.isUpToDate)
	case p.Config.Cluster != nil:
		hasNewest := func(s *Source) bool { return s.Kind == Backend && s.Last == m.newestTID() }
		return p.self == nil && m.newestTID() != 0 && m.hasSource(hasNewest)
	}
	return m.hasQuorum()
}

// servedBackend returns a backend from which clients are being served the requested history of m, or nil. The
// backends of a busy mirror are not compared, because each has been examined at another moment.
func (p *Plan) servedBackend(m *Mirror) *Source {
	// That no failure of m is reported shows that m works only if the server has reported the failure of some mirror.
	serverReportsFailures := slices.ContainsFunc(p.Mirrors, (*Mirror).hasFailed)
	hasStandaloneQuorum := p.Config.Cluster == nil && m.hasQuorum()
	isKnownToWork := serverReportsFailures || hasStandaloneQuorum
	if !p.isServing() || !p.takesNewest(m) {
		return nil
	}
	if !isKnownToWork || !p.mayStart(m) {
		return nil
	}
	return slices.MinFunc(filter(m.Sources, m.isUpToDate), m.byCost)
}

// chooseNamed applies one -from. A qualified name or the path of a saved history implies its mirror.
func (p *Plan) chooseNamed(ctx context.Context, from string) error {
	mirrors := filter(p.Mirrors, p.covers)
	var owner *Mirror
	var found *Source
	var names []string
	for _, m := range mirrors {
		for _, s := range m.sourcesNamed(from) {
			owner, found = m, s
			names = append(names, "-from "+m.fromArgument(s))
		}
	}
	if len(names) > 1 {
		return location.Refuse("give one for each mirror that you mean: "+strings.Join(names, " "), "-from %s is ambiguous", from)
	}
	if found == nil {
		place, err := location.Parse(from, p.Options)
		if _, statErr := os.Stat(place.Target); err == nil && place.Kind == location.File && statErr != nil {
			err = fmt.Errorf("-from %s: there is no such backend, backup or file", from)
		} else if err == nil && len(mirrors) > 1 {
			err = location.Refuse("name it with -mirror", "-from %v does not show which mirror is meant", place)
		}
		if err != nil {
			return err
		}
		owner = mirrors[0]
		found = &Source{Kind: Other, Name: place.String(), place: place}
		if place.Kind == location.Archive {
			found = found.examineArchive(ctx, p.At.TID)
		} else if location.IsSaved(place.Target) { // a tail alone would look like a whole database
			found.Kind = Saved
			found.BlobsReplaced = savedlog.HasReplacedBlobs(place.Target)
		} else {
			found.examine(ctx, p.At.TID, found.openPlace)
			if unread := location.UnreadTail(found.log); unread != "" {
				p.warn("%s", unread)
			}
		}
		owner.Sources = append(owner.Sources, found)
	}
	if owner.Chosen != nil {
		return fmt.Errorf("-from names two sources for mirror %s", owner.Name)
	}
	owner.Chosen, owner.chosenByName = found, true
	return nil
}

// sourcesNamed returns the sources that a value of -from can mean.
func (m *Mirror) sourcesNamed(from string) (all []*Source) {
	for _, s := range m.Sources {
		hasPath := s.member != nil && s.place.Target != ""
		byPath := hasPath && osfile.RealPath(cmdline.Path(from)) == osfile.RealPath(cmdline.Path(s.place.Target))
		if byPath {
			return []*Source{s}
		}
		byName := s.Kind != Saved && (from == s.Name || from == m.fromArgument(s))
		byFileName := s.Kind == Saved && s.Host == "" && from == filepath.Base(s.Name)
		isDuplicate := slices.ContainsFunc(all, func(same *Source) bool { return same.Last == s.Last })
		if byName || (byFileName && !isDuplicate) {
			all = append(all, s)
		}
	}
	return all
}

// fromArgument returns the value of -from that means s alone.
func (m *Mirror) fromArgument(s *Source) string {
	if s.Kind == Saved {
		return s.Name
	}
	return config.MemberName(m.Name, s.Name)
}

// byCost orders sources that have the same state, the best first.
func (m *Mirror) byCost(a, b *Source) int { return cmp.Compare(m.cost(a), m.cost(b)) }

// cost ranks s among sources with the same state; lower is better. It is the index of the first advantage that s has.
func (m *Mirror) cost(s *Source) int {
	canEndThere := s.file() != nil || s.End == s.Last
	needsNoCopy := s.Kind == Backend && s.Host == "" && m.isUsable(s) && canEndThere
	isInSyncFile := needsNoCopy && s.file() != nil && m.inSync(s)
	isFullFile := needsNoCopy && s.file() != nil && s.member.Role == storage.RoleFull
	hasOwnBlobs := !m.hasReplacedBlobs(s)
	needsNoDownload := s.Kind == Saved && s.Host == "" && hasOwnBlobs
	return slices.Index([]bool{isInSyncFile, isFullFile, needsNoCopy, needsNoDownload, s.isBackup(), hasOwnBlobs, true}, true)
}

// excludes reports whether s is no candidate for m, unless -from names it.
func (q Request) excludes(m *Mirror, s *Source) bool {
	lacksState := s.End == 0
	wouldEraseData := s.Blank && m.newestTID() != 0 // rule O5
	// A history that was set aside is a candidate only with -at, because clients may have seen it at that time.
	isGivenUp := s.wasSetAside() && q.At.TID == 0
	hasNoRuns := s.Kind != Backup && q.Options.Run != ""
	return lacksState || wouldEraseData || isGivenUp || hasNoRuns
}

// wasSetAside reports whether s is a history that a restore, forced start or rollback has replaced.
func (s *Source) wasSetAside() bool { return s.Kind == Saved && !s.Rescued }

// chooseNewest chooses the source with the latest state at the requested time.
func (p *Plan) chooseNewest(ctx context.Context, m *Mirror) error {
	anyData := m.newestTID() != 0
	candidates := filter(m.Sources, func(s *Source) bool { return !p.excludes(m, s) })
	unreadableSource := find(m.Sources, func(s *Source) bool {
		isConfigured := s.isBackup() || s.Kind == Backend
		isGivenUp := s.Kind == Backend && p.Refound
		return s.unreadable() && isConfigured && !isGivenUp
	})
	switch {
	case !anyData && unreadableSource != nil:
		return location.Refuse("correct that, or restore only other mirrors, with -mirror",
			"%v cannot be read, and no other source holds data", unreadableSource)
	case len(candidates) == 0 && anyData:
		return location.Refuse("choose a time that a source has with -at, or another source with -from",
			"no source has the requested state")
	case len(candidates) == 0:
		if p.Refound {
			m.Chosen = m.chooseTarget()
		}
		return nil
	}
	var err error
	candidates = p.withLatestState(ctx, m, candidates)
	slices.SortStableFunc(candidates, m.byCost)
	for i, s := range candidates {
		m.Chosen, m.equivalentSources = s, candidates[i+1:]
		if err = p.open(ctx, m); err == nil { // a pack may have made a saved history incomplete
			return cmp.Or(p.checkNewest(ctx, m), p.checkUndecided(ctx, m))
		}
	}
	return err
}

// withLatestState returns the candidates that have the latest state, and the archives that have it too. An old
// timeline covers no time after its last transaction, so archives are examined again for that exact tid.
func (p *Plan) withLatestState(ctx context.Context, m *Mirror, candidates []*Source) []*Source {
	newest := slices.MaxFunc(candidates, func(a, b *Source) int { return cmp.Compare(a.End, b.End) }).End
	latest := filter(candidates, func(s *Source) bool { return s.End == newest })
	for _, s := range m.Sources {
		if s.archive != nil && s.End != newest && p.At.TID != 0 {
			exact := &Source{Kind: s.Kind, Name: s.Name, place: s.place}
			exact.place.Run = p.Options.Run
			if exact = exact.examineArchive(ctx, newest); exact.End == newest {
				*s = *exact
				latest = append(latest, s)
			}
		}
	}
	return latest
}

// open makes the chosen source of m readable, or refuses it.
func (p *Plan) open(ctx context.Context, m *Mirror) error {
	s := m.Chosen
	if s.Host != "" {
		return location.Refuse(p.adviceToRunOn(s.Host), "the requested state is in %v", s)
	}
	if s.Kind == Saved {
		s.End = 0
		s.Problem = ""
		s.place.Kind = location.Saved
		if s.file() != nil {
			s.place.BlobDir = s.file().BlobDir
		}
		s.examine(ctx, p.At.TID, s.openPlace)
	}
	switch {
	case s.Problem != "" && s.Kind == Saved:
		return location.Refuse(p.insteadOfSaved(m, s), "%v: %s", s, s.Problem)
	case s.Problem != "":
		return fmt.Errorf("%v: %s", s, s.Problem)
	case !s.hasData() && (m.newestTID() != 0 || m.chosenByName): // rule O5
		return location.Refuse("mount its disk, or choose another source", "%v holds no data", s)
	}
	return nil
}

// insteadOfSaved returns advice for the case that the saved history s cannot be rebuilt, as after packs.
func (p *Plan) insteadOfSaved(m *Mirror, s *Source) string {
	if p.At.TID == 0 && s.Last != 0 && len(m.here.Backups) > 0 {
		flags := []string{"-at", s.Last.String()}
		if len(m.site.mirrors) < len(p.Mirrors) { // -at would also take the other sites back
			for _, name := range namesOf(m.site.mirrors) {
				flags = append(flags, "-mirror", name)
			}
		}
		return "to look for that state in the backups, run: " + Command(p.Config, flags...)
	}
	return "give -from a copy of the database from that time, if there is one; to list the saved transactions, run: " + cmdline.Build("log", s.Name)
}

// takesNewest reports whether the choice of the data of m is left to the command.
func (p *Plan) takesNewest(m *Mirror) bool {
	return p.At.TID == 0 && p.Options.Run == "" && !m.chosenByName
}

// checkNewest refuses a choice that the operator must make (rule O5).
func (p *Plan) checkNewest(ctx context.Context, m *Mirror) error {
	chosen := m.Chosen
	mayEndEarly := chosen.End == chosen.Last && chosen.Kind != Saved
	for _, s := range m.Sources {
		continuesWithoutState := s.End == 0 && !s.Foreign && s.Last > chosen.Last
		switch {
		case s.Kind != Saved && s.unreadable():
			p.warn("mirror %s: %v cannot be read, and may have later transactions", m.Name, s)
		case s.Kind == Saved && s.Last > chosen.Last && p.takesNewest(m):
			p.warn("mirror %s: %v has later transactions; to restore it instead, name it with -from", m.Name, s)
		case !s.isLive(): // it has no history to give up
		case continuesWithoutState && mayEndEarly:
			return location.Refuse("choose another time with -at or, to accept that end, run: "+p.commandFrom(m, chosen),
				"%v ends at %s; %v continues, but lacks the requested state", chosen, when(chosen.Last), s)
		case !p.takesNewest(m): // the operator has selected the data
		case chosen.mayHaveHad(ctx, s.Last): // s is equal, or only behind
		case chosen.Foreign:
			return p.refuseForeign(m, chosen)
		case s.Foreign:
			return p.refuseForeign(m, s)
		default:
			return location.Refuse("preview each choice: "+p.commandFrom(m, chosen)+"; or: "+p.commandFrom(m, s),
				"%v and %v have different histories", chosen, s)
		}
	}
	return nil
}
