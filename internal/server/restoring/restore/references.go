package restore

// A restore leaves no reference into another database without its object (rule O22).

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/inspect/points"
	"github.com/zeoraid/raidstorage/internal/inspect/sites"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/restoring/dangling"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
	"github.com/zeoraid/raidstorage/storage"
)

// finishTime outlasts the pause between the finishes of one transaction in two databases.
const finishTime = 2 * time.Second

// keepReferences ends each mirror before its first reference that would dangle, if the request allows that, and
// otherwise refuses. With -keep-all, it only sets Plan.Dangling. An uncertain reference cuts nothing.
func (p *Plan) keepReferences(ctx context.Context) error {
	if len(p.restored()) == 0 || len(p.Config.Storages) < 2 {
		return nil
	}
	plain, closePlain := openFiles(ctx, p.plainFiles())
	defer closePlain()
	for { // a third database may refer to what a cut removes
		all := append(p.databases(ctx), plain...)
		p.checkedThrough = make(map[string]storage.TID)
		for _, d := range all {
			p.checkedThrough[d.Name] = d.New.End
		}
		report := dangling.Find(ctx, p.siteMap, all)
		switch b := report.Break; {
		case b == nil:
		case p.KeepAll:
			p.noteDangling(b)
			p.warn("with -keep-all, %s", p.Dangling)
		case b.Certain:
			if err := p.cutBefore(ctx, b); err != nil {
				return err
			}
			continue
		default:
			remedy := sites.DeclareHint
			if len(report.Mistakes) > 0 {
				remedy = "correct " + strings.Join(slices.Compact(report.Mistakes), "; and ")
			}
			return location.Refuse("to accept dangling references, add -keep-all; otherwise, "+remedy,
				"%v, which would be missing after the restore; no other storage has it", b)
		}
		p.warnOfAmbiguous(report)
		if report.Err != nil {
			p.warn("cannot check the references between the databases: %v; %s", report.Err, p.verifyAdvice())
		}
		return nil
	}
}

// warnOfAmbiguous warns of the uncertain references that may dangle, and of wrong declarations.
func (p *Plan) warnOfAmbiguous(report *dangling.Report) {
	for _, mistake := range report.Mistakes {
		p.warn("%s", mistake)
	}
	for _, b := range report.Ambiguous {
		p.warn("%v, which is missing after the restore; the reference dangles unless it means another storage; %s", b, sites.DeclareHint)
	}
}

// isTrusted reports whether the consistent point has covered every storage that m can refer to. If m can refer to several
// storages, the point relies on their declared names, which may be mixed up, so it is trusted only if none is declared.
func (p *Plan) isTrusted(m *Mirror) bool {
	related := p.relatedStorages(m)
	return m.site.isAligned && (len(related) == 1 || !slices.ContainsFunc(related, p.siteMap.Declared))
}

func (p *Plan) verifyAdvice() string {
	return "to list dangling references, run for each mirror: " + cmdline.Build("verify", "-config", cmdline.Path(p.Config.Path), "-mirror", "NAME")
}

func (p *Plan) noteDangling(b *dangling.Break) {
	p.Dangling = fmt.Sprintf("references dangle after the restore: %v, which is missing; %s", b, p.verifyAdvice())
}

// databases returns the histories of the mirrors before and after the restore.
func (p *Plan) databases(ctx context.Context) (all []dangling.Database) {
	for _, m := range p.Mirrors {
		d := dangling.Database{Name: m.Name, Live: p.isServing() && (m.Chosen == nil || m.isSpared())}
		if s := m.currentBackend; s != nil && !p.isCarried(m.Name) {
			d.Old = dangling.History{Log: s.log, End: s.Last}
		} else if m.Chosen == nil && m.hasSource(m.isCurrent) { // it is served from another host
			d.Old = m.archivedHistory(ctx)
		}
		d.New = d.Old
		if s := m.Chosen; s != nil {
			d.New = dangling.History{Log: s.log, End: s.End}
			d.Trusted = p.isTrusted(m) && s.archive != nil // reading it would double the download
			halt := m.halt()
			reachesHalt := halt != nil && halt.Last == s.End
			returnsInFull := d.Old.Log == nil && reachesHalt && !m.isStale()
			if returnsInFull || m.isSpared() { // the backends of a busy mirror only seem to differ
				d.Old = d.New
			}
		}
		if h := m.jointHistory; h != nil && h.Missing {
			d.Reverted.Log, d.Reverted.End = h.source.resolveRun(ctx, h.Run, 0)
			d.Returns = m.takesJoint()
		}
		isEmpty := m.newestTID() == 0 && !m.hasSource((*Source).unreadable)
		if d.New.Log != nil || isEmpty {
			all = append(all, d)
		} else if m.newestTID() != 0 && p.concerns(m.Name) {
			p.warn("mirror %s: this machine cannot check its references; %s", m.Name, p.verifyAdvice())
		}
	}
	return all
}

// archivedHistory returns the current timeline of the most recent backup, or the zero value.
func (m *Mirror) archivedHistory(ctx context.Context) (h dangling.History) {
	if s := find(m.Sources, func(s *Source) bool { return s.isBackup() && !s.Foreign && s.Last == m.lastArchivedTID() }); s != nil {
		h.Log, h.End = s.resolve(ctx, 0)
	}
	return h
}

// plainFiles returns the paths of the files that are served outside mirrors, by storage.
func (p *Plan) plainFiles() map[string]string {
	paths := make(map[string]string)
	for _, v := range p.Config.Storages {
		if f, ok := v.Kind.(*config.FileStorage); ok {
			paths[v.Name] = f.Path
		}
	}
	return paths
}

// openFiles opens the readable files among paths, and returns them as databases that the restore does not change.
func openFiles(ctx context.Context, paths map[string]string) (all []dangling.Database, closeAll func()) {
	var sources []*Source
	for _, name := range slices.Sorted(maps.Keys(paths)) {
		s := &Source{Kind: Backend, place: location.Location{Kind: location.File, Target: paths[name]}}
		if s.examine(ctx, 0, s.openPlace).log != nil {
			h := dangling.History{Log: s.log, End: s.Last}
			all = append(all, dangling.Database{Name: name, Old: h, New: h})
			sources = append(sources, s)
		}
	}
	return all, func() {
		for _, s := range sources {
			s.close()
		}
	}
}

// cutBefore makes the referring mirror end before b, or returns the refusal.
func (p *Plan) cutBefore(ctx context.Context, b *dangling.Break) error {
	refuse := func(remedy string) error {
		return location.Refuse("to accept dangling references, add -keep-all; "+remedy, "%v, which would be missing after the restore", b)
	}
	m := p.mirror(b.From)
	if m == nil {
		return refuse("otherwise, first remove that reference")
	}
	s := cmp.Or(m.Chosen, m.currentBackend)
	if s == nil {
		return refuse("to take that mirror back too, run: " + p.commandIncluding(m))
	}
	isNamedRun := s.archive != nil && p.Options.Run != ""
	isWanted := m.chosenByName || s.wasSetAside() || isNamedRun
	switch {
	case m.site.splitsJoint():
		return refuse(m.site.jointLine())
	case isWanted: // a cut would remove the commits for which s was chosen
		return refuse(p.adviceForBoth(m, p.mirror(b.To)))
	case !slices.Contains(p.Only, m.Name) && !p.isWayBack():
		return refuse("to take that mirror back too, run: " + p.commandIncluding(m))
	}
	if err := s.findEnd(ctx, b.TID-1); err != nil {
		return refuse(fmt.Sprintf("%v cannot end before it: %v", s, err))
	}
	m.Chosen = s
	m.site.isAligned = false
	p.warn("mirror %s: to leave no dangling reference into storage %s, the restore also omits %s",
		m.Name, b.To, countSpan(ctx, s.log, s.End, p.checkedThrough[m.Name]))
	return nil
}

// adviceForBoth returns advice on how to restore both m and target, which may be nil, to the moment at which the chosen
// history of m ends.
func (p *Plan) adviceForBoth(m, target *Mirror) string {
	if target == nil || target.Chosen != nil || len(target.Histories) == 0 {
		return "otherwise, choose an earlier time with -at"
	}
	at := m.Chosen.End
	// If ZODB finishes a transaction in target after m, a history of target may end with the other part of the last
	// transaction of m. The moment must then include that part.
	if later := filter(target.Histories, func(h History) bool { return h.Last >= at }); len(later) > 0 {
		next := slices.MinFunc(later, func(a, b History) int { return cmp.Compare(a.Last, b.Last) }).Last
		if points.Compare(target.Name, m.Name) > 0 && next.Time().Sub(at.Time()) < finishTime {
			at = next
		}
	}
	both := Plan{Request: Request{Config: p.Config, Flags: []string{"-at", at.String()}}, Mirrors: m.site.mirrors}
	return "to restore both mirrors to that time, run: " + both.commandIncluding(target)
}

// commandIncluding returns the command line that names m beside the mirrors that are being restored.
func (p *Plan) commandIncluding(m *Mirror) string {
	var flags []string
	for _, other := range p.Mirrors {
		if (other == m || other.Chosen != nil) && !slices.Contains(p.Only, other.Name) {
			flags = append(flags, "-mirror", other.Name)
		}
	}
	return p.With(flags...)
}

// CheckPackedReferences sets Plan.Dangling if a restored mirror refers to an object that a pack has removed from
// another (rule O13). That takes a pass over its whole log, so it follows the restore instead of delaying it.
// It may add to Plan.Warnings.
func (p *Plan) CheckPackedReferences(ctx context.Context, applied bool, step func(string)) error {
	if p.Dangling != "" || !slices.ContainsFunc(p.restored(), func(m *Mirror) bool { return m.mayHaveDanglingRefs }) {
		return nil
	}
	step("checking the references between the databases")
	all, closeAll := openFiles(ctx, p.resultFiles(applied))
	defer closeAll()
	namesToCheck := namesOf(filter(p.restored(), func(m *Mirror) bool { return m.mayHaveDanglingRefs }))
	for _, name := range slices.AppendSeq(namesOf(p.Mirrors), maps.Keys(p.plainFiles())) {
		isOpen := slices.ContainsFunc(all, func(d dangling.Database) bool { return d.Name == name })
		if p.siteMap.Concerns(name, namesToCheck) && !isOpen {
			return errors.New("this machine does not have all databases; " + p.verifyAdvice())
		}
	}
	for i := range all {
		d, m := &all[i], p.mirror(all[i].Name)
		isRestored := m != nil && m.Chosen != nil
		if isRestored {
			d.Old.End, d.New.End = 0, m.Choice.End // every reference counts as new
		}
		d.Trusted = !isRestored || !m.mayHaveDanglingRefs
	}
	report := dangling.Find(ctx, p.siteMap, all)
	p.warnOfAmbiguous(report)
	if report.Break != nil {
		p.noteDangling(report.Break)
	}
	return report.Err
}

// resultFiles returns the local files that have the databases once the decision is stored or applied, by storage.
func (p *Plan) resultFiles(applied bool) map[string]string {
	paths := p.plainFiles()
	for _, m := range p.Mirrors {
		switch s := cmp.Or(m.target, m.currentBackend); {
		case s == nil || s.file() == nil:
		case m.Choice.Staged && !applied:
			paths[m.Name] = Staging(s.file()).Location().Target
		default:
			paths[m.Name] = s.file().Path
		}
	}
	return paths
}

// CheckLateCommits sets Plan.Dangling if the restore, which has been applied, has broken a reference that clients
// have committed to another storage since the preview. It may add to Plan.Warnings.
func (p *Plan) CheckLateCommits(ctx context.Context) error {
	if !slices.ContainsFunc(p.Untouched, func(name string) bool { return p.checkedThrough[name] != 0 && p.concerns(name) }) {
		return nil
	}
	first := p.findLateBreaks(ctx)
	if first.Break == nil && len(first.Ambiguous) == 0 {
		return first.Err
	}
	if err := backoff.Sleep(ctx, finishTime); err != nil { // the referenced object may be about to be committed
		return err
	}
	second := p.findLateBreaks(ctx)
	if b := second.Break; b != nil && first.Break != nil && b.TID == first.Break.TID {
		p.noteDangling(b)
	}
	p.warnOfAmbiguous(second)
	return second.Err
}

func (p *Plan) findLateBreaks(ctx context.Context) *dangling.Report {
	all, closeAll := openFiles(ctx, p.resultFiles(true))
	defer closeAll()
	for i, d := range all {
		if slices.Contains(p.Untouched, d.Name) && p.concerns(d.Name) {
			all[i].Old.End = p.checkedThrough[d.Name]
		}
	}
	report := dangling.Find(ctx, p.siteMap, all)
	report.Ambiguous = filter(report.Ambiguous, func(b dangling.Break) bool { return !slices.Contains(p.Untouched, b.To) })
	return report
}
