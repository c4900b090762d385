package restore

import (
	"cmp"
	"context"
	"os"
	"path/filepath"
	"slices"

	"github.com/zeoraid/raidstorage/cmd/zeoraid/internal/decision"
	"github.com/zeoraid/raidstorage/cmd/zeoraid/internal/location"
	"github.com/zeoraid/raidstorage/config"
	"github.com/zeoraid/raidstorage/internal/disk/mounts"
	"github.com/zeoraid/raidstorage/storage"
)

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
		if err := p.assignMirror(m); err != nil {
			return err
		}
	}
	return nil
}

func (p *Plan) assignMirror(m *Mirror) error {
	s := m.Chosen
	c := decision.Choice{Mirror: m.Name, End: s.End, Seen: m.end(), Staged: s.Kind != Backend, Newest: p.takesNewest(m), Adopt: m.Choice.Adopt}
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
