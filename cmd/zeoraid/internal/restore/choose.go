package restore

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage/cmd/zeoraid/internal/decision"
	"github.com/zeoraid/raidstorage/cmd/zeoraid/internal/location"
	"github.com/zeoraid/raidstorage/config"
	"github.com/zeoraid/raidstorage/internal/cmdline"
	"github.com/zeoraid/raidstorage/internal/mounts"
	"github.com/zeoraid/raidstorage/internal/osfile"
	"github.com/zeoraid/raidstorage/storage"
)

// choose sets Mirror.Chosen and Plan.Carried.
func (p *Plan) choose(ctx context.Context) error {
	if p.continuesEarlier() {
		p.Carried = p.Earlier.Choices // the newest history of a half-restored site is a mixture
		return nil
	}
	if p.wantsNewest() && p.isHealthy() {
		return nil
	}
	for _, from := range p.From {
		if err := p.chooseNamed(ctx, from); err != nil {
			return err
		}
	}
	for _, m := range p.Mirrors {
		var err error
		switch earlier := p.Earlier.Choice(m.Name); {
		case m.Chosen != nil:
			err = p.open(ctx, m)
		case len(p.From) == 0 && (p.Mirror == "" || p.Mirror == m.Name):
			err = p.chooseNewest(ctx, m)
		case p.Earlier.Active() && earlier != nil && (p.Earlier.State == decision.Begun || m.end() <= earlier.Seen):
			p.Carried = append(p.Carried, *earlier)
		case p.Refound: // every mirror loses its membership record
			err = p.chooseNewest(ctx, m)
		}
		if err != nil {
			return fmt.Errorf("mirror %s: %w", m.Name, err)
		}
	}
	if !slices.ContainsFunc(p.restored(), func(m *Mirror) bool { return m.Chosen.hasData() }) {
		return location.Refuse("mount any missing disk, start any missing host, or name a source with -from", "no reachable backend or backup holds data")
	}
	if p.At.Named && !slices.ContainsFunc(p.restored(), func(m *Mirror) bool { return m.Chosen.End == p.At.TID }) {
		if !slices.ContainsFunc(p.restored(), func(m *Mirror) bool { return m.Chosen.Last > p.At.TID }) {
			return location.Refuse("check the tid, or start any missing host", "no source reaches transaction %s", when(p.At.TID))
		}
		p.warn("no chosen history has transaction %v; the state before it is restored", p.At.TID)
	}
	return nil
}

// continuesEarlier reports whether the request only completes a restore that has begun. If a leader commits,
// that restore has been superseded.
func (p *Plan) continuesEarlier() bool {
	if p.Earlier == nil || p.Earlier.State != decision.Begun || p.leader != nil && p.leader.Commits {
		return false
	}
	return p.wantsNewest() || !p.Running && p.Earlier.Problem == "" && p.Earlier.Command == Command(p.Config, p.Flags...)
}

// isHealthy reports whether the site already serves the newest history of every mirror.
func (p *Plan) isHealthy() bool {
	if p.Config.Cluster != nil {
		return p.leader != nil && p.leader.Quorum && (p.leader.Commits || p.Refound)
	}
	return p.Running && !slices.ContainsFunc(p.Mirrors, func(m *Mirror) bool {
		archived := storage.TID(0)
		for _, s := range m.Sources {
			if s.Kind == Backup {
				archived = max(archived, s.Last)
			}
		}
		return !slices.ContainsFunc(m.Sources, func(s *Source) bool { return m.inSync(s) && s.log != nil && s.Last >= archived })
	})
}

func (m *Mirror) inSync(s *Source) bool {
	return s.Kind == Backend && slices.Contains(m.record.InSync, s.Name)
}

// end returns the latest transaction in a backend or backup.
func (m *Mirror) end() (last storage.TID) {
	for _, s := range m.Sources {
		if s.isLive() {
			last = max(last, s.Last)
		}
	}
	return last
}

// chooseNamed applies one -from. A qualified name or the path of a saved history implies its mirror.
func (p *Plan) chooseNamed(ctx context.Context, from string) error {
	mirrors := slices.DeleteFunc(slices.Clone(p.Mirrors), func(m *Mirror) bool { return p.Mirror != "" && m.Name != p.Mirror })
	var owner *Mirror
	var found *Source
	var names []string
	for _, m := range mirrors {
		for _, s := range m.named(from) {
			owner, found, names = m, s, append(names, "-from "+m.argument(s))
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
		if owner, found = mirrors[0], (&Source{Kind: Other, Name: place.String(), place: place}); place.Kind == location.Archive {
			found = found.examineArchive(ctx, p.At.TID)
		} else if strings.HasPrefix(filepath.Ext(place.Target), ".tr") { // a tail alone would look like a whole database
			found.Kind = Saved
		} else {
			found.examine(ctx, p.At.TID, found.openPlace)
		}
		owner.Sources = append(owner.Sources, found)
	}
	if owner.Chosen != nil {
		return fmt.Errorf("-from names two sources for mirror %s", owner.Name)
	}
	owner.Chosen = found
	return nil
}

// named returns the sources that a value of -from can mean.
func (m *Mirror) named(from string) (all []*Source) {
	for _, s := range m.Sources {
		byPath := s.member != nil && s.place.Target != "" && osfile.RealPath(cmdline.Path(from)) == osfile.RealPath(cmdline.Path(s.place.Target))
		if byPath {
			return []*Source{s}
		}
		if s.Kind != Saved && (from == s.Name || from == m.argument(s)) || s.Kind == Saved && s.Host == "" && from == filepath.Base(s.Name) &&
			!slices.ContainsFunc(all, func(same *Source) bool { return same.Last == s.Last }) {
			all = append(all, s)
		}
	}
	return all
}

// argument returns the value of -from that means s alone.
func (m *Mirror) argument(s *Source) string {
	if s.Kind == Saved {
		return s.Name
	}
	return config.MemberName(m.Name, s.Name)
}

// cost orders sources that have the same state: a local backend needs no copy, and a saved history no download.
func (m *Mirror) cost(s *Source) int {
	return slices.Index([]bool{
		s.Kind == Backend && s.file() != nil && m.inSync(s),
		s.Kind == Backend && s.file() != nil && s.member.Role == storage.RoleFull,
		s.Kind == Backend && s.Host == "" && (s.file() != nil || s.End == s.Last),
		s.Kind == Saved && s.Host == "",
		s.Kind == Backup,
		true,
	}, true)
}

// chooseNewest chooses the source with the latest state at the requested time. Saved histories count only for a
// time, at which clients saw them.
func (p *Plan) chooseNewest(ctx context.Context, m *Mirror) error {
	anyData := m.end() != 0
	candidates := slices.DeleteFunc(slices.Clone(m.Sources), func(s *Source) bool {
		return s.End == 0 || s.Blank && anyData || s.Kind == Saved && p.At.TID == 0 || s.Kind != Backup && p.Options.Run != ""
	})
	slices.SortStableFunc(candidates, func(a, b *Source) int { return cmp.Or(cmp.Compare(b.End, a.End), cmp.Compare(m.cost(a), m.cost(b))) })
	silent := slices.IndexFunc(m.Sources, func(s *Source) bool { return s.unreadable() && (s.Kind == Backup || s.Kind == Backend && !p.Refound) })
	switch {
	case !anyData && silent >= 0:
		return location.Refuse("correct that, or restore only other mirrors, with -mirror", "%v cannot be read, and no other source holds data", m.Sources[silent])
	case len(candidates) == 0 && anyData:
		return location.Refuse("choose a time that a source has with -at, or another source with -from", "no source has the requested state")
	case len(candidates) == 0:
		if p.Refound {
			m.Chosen = m.chooseTarget()
		}
		return nil
	}
	var err error
	newest := candidates[0].End
	for _, s := range slices.DeleteFunc(candidates, func(s *Source) bool { return s.End != newest }) {
		m.Chosen = s
		if err = p.open(ctx, m); err == nil { // a pack may have made a saved history incomplete
			return p.checkNewest(ctx, m)
		}
	}
	return err
}

// open makes the chosen source readable, or refuses it.
func (p *Plan) open(ctx context.Context, m *Mirror) error {
	s := m.Chosen
	if s.Host != "" {
		return location.Refuse(p.elsewhere(s.Host), "the requested state is in %v", s)
	}
	if s.Kind == Saved {
		if s.End, s.Problem, s.place.Kind = 0, "", location.Saved; s.file() != nil {
			s.place.BlobDir = s.file().BlobDir
		}
		s.examine(ctx, p.At.TID, s.openPlace)
	}
	switch {
	case s.Problem != "":
		return fmt.Errorf("%v: %s", s, s.Problem)
	case !s.hasData() && (m.end() != 0 || len(p.From) > 0 && !p.Refound): // rule O5
		return location.Refuse("mount its disk, or choose another source", "%v holds no data", s)
	}
	return nil
}

// checkNewest refuses a choice that the operator must make (rule O5).
func (p *Plan) checkNewest(ctx context.Context, m *Mirror) error {
	chosen := m.Chosen
	choice := func(s *Source) string {
		return Command(p.Config, append(slices.Clip(p.Flags), "-from", m.argument(s))...)
	}
	for _, s := range m.Sources {
		switch {
		case s.Kind != Saved && s.unreadable():
			p.warn("mirror %s: %v cannot be read, and may have later transactions", m.Name, s)
		case !s.isLive():
		case s.End == 0 && s.Last > chosen.Last && chosen.End == chosen.Last && chosen.Kind != Saved:
			return location.Refuse("choose another time with -at or, to accept that end, run: "+choice(chosen),
				"%v ends at %s; %v continues, but lacks the requested state", chosen, when(chosen.Last), s)
		case p.wantsNewest() && !chosen.holds(ctx, s.Last):
			return location.Refuse("preview each choice: "+choice(chosen)+"; or: "+choice(s), "%v and %v have different histories", chosen, s)
		}
	}
	return nil
}

// chooseTarget returns the local file backend that is best for staged data, or nil. One with data is on its disk.
func (m *Mirror) chooseTarget() *Source {
	files := slices.DeleteFunc(slices.Clone(m.Sources), func(s *Source) bool { return s.Kind != Backend || s.file() == nil })
	if len(files) == 0 {
		return nil
	}
	rank := func(s *Source) int {
		full := s.member.Role == storage.RoleFull
		return slices.Index([]bool{full && s.hasData(), full && s.Problem == "" && exists(filepath.Dir(s.file().Path)), full, true}, true)
	}
	return slices.MinFunc(files, func(a, b *Source) int { return cmp.Compare(rank(a), rank(b)) })
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// assign sets Mirror.Choice.
func (p *Plan) assign(context.Context) error {
	for _, m := range p.restored() {
		s := m.Chosen
		c := decision.Choice{Mirror: m.Name, End: s.End, Seen: m.end(), Staged: s.Kind != Backend, Newest: p.wantsNewest()}
		// A backend that is out of sync may be resynced before the decision applies, and must then be cut back.
		c.Cut = c.Staged || s.End < s.Last || s.End != 0 && s.file() != nil && (p.At.TID != 0 || !c.Newest && !m.inSync(s))
		if m.target = s; c.Staged {
			m.target = m.chooseTarget()
		}
		if m.target == nil {
			hint := "restore the archive into the file of a ZEO backend, and name that backend with -from"
			if i := slices.IndexFunc(m.Sources, func(s *Source) bool { return s.Host != "" && !s.unreadable() }); i >= 0 {
				hint = p.elsewhere(m.Sources[i].Host)
			} else if i := slices.IndexFunc(m.Sources, func(s *Source) bool { return s.Host != "" }); i >= 0 {
				hint = "start or replace a host that has one; then, for example " + p.elsewhere(m.Sources[i].Host)
			}
			return location.Refuse(hint, "mirror %s has no <filestorage> backend on this machine", m.Name)
		}
		f := m.target.file()
		if c.Cut && f == nil {
			return location.Refuse("use zeoraid rewind, or another source", "mirror %s: %v cannot discard transactions", m.Name, s)
		}
		if point := mounts.Missing(mounts.Configured(), m.dirs(m.target)); point != "" {
			return location.Refuse("mount it, or remove it from that file", "nothing is mounted at %s, which /etc/fstab lists", point)
		}
		c.Backend = m.target.Name
		m.Choice = c
	}
	return nil
}

// dirs returns the directories that a local backend needs.
func (m *Mirror) dirs(s *Source) []string {
	return (&config.Mirror{StateDir: m.here.StateDir, Members: []config.Storage{*s.member}}).Dirs()
}

// NewDirs returns the directories that must be created before [Plan.Run]. Beside a membership record, the
// directory of another backend than the target is more likely to be on a disk that is not mounted.
func (p *Plan) NewDirs() (all []string) {
	all = []string{string(p.dir)}
	for _, m := range p.restored() {
		for _, s := range m.Sources {
			if s == m.target || s.Kind == Backend && s.file() != nil && m.record.Mirror == "" && mounts.Missing(mounts.Configured(), m.dirs(s)) == "" {
				dirs := m.dirs(s)
				if f := s.file(); f != nil && f.BlobDir != "" { // the storage creates that one itself
					dirs[len(dirs)-1] = filepath.Dir(filepath.Clean(f.BlobDir))
				}
				all = append(all, dirs...)
			}
		}
	}
	slices.Sort(all)
	return slices.DeleteFunc(slices.Compact(all), exists)
}
