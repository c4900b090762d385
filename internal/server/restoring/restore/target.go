package restore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/zeoraid/raidstorage/internal/disk/mounts"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/server/restoring/examine"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/storage"
)

// isUsable reports whether the backend s may become authoritative: it is enabled, and can be written.
func (m *Mirror) isUsable(s *Source) bool { return s.Unwritable == "" && !m.isDisabled(s) }

// isDisabled reports whether the backend s is disabled, and -from does not name it. An operator may have disabled a
// backend to keep its state for this restore.
func (m *Mirror) isDisabled(s *Source) bool {
	isNamed := m.chosenByName && s == m.Chosen
	return slices.Contains(m.record.Disabled, s.Name) && !isNamed
}

// drawbacks lists the reasons not to restore into the local file backend s, the gravest first.
func (m *Mirror) drawbacks(s *Source) []bool {
	isBroken := !s.hasData() && (s.Problem != "" || !osfile.TargetExists(filepath.Dir(s.file().Path)))
	return []bool{
		s.Unwritable != "",
		m.isDisabled(s),
		s.member.Role != storage.RoleFull,
		isBroken,
		!s.hasData(), // its disk may not be mounted
		slices.Contains(m.record.Damaged, s.Name),
		!m.inSync(s), // it has failed
	}
}

// chooseTarget returns the local file backend that is best for staged data, or nil (rule O17).
func (m *Mirror) chooseTarget() *Source {
	files := filter(m.Sources, (*Source).isLocalFile)
	if len(files) == 0 {
		return nil
	}
	return slices.MinFunc(files, func(a, b *Source) int { return slices.CompareFunc(m.drawbacks(a), m.drawbacks(b), compareBools) })
}

// compareBools orders false before true.
func compareBools(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return 1
	}
	return -1
}

// whyUnwritable returns why the server cannot write to a file backend, or "".
func whyUnwritable(f *config.FileStorage) string {
	if f.ReadOnly {
		return "it is read-only"
	}
	for _, path := range []string{f.Path, filepath.Dir(f.Path), f.BlobDir} {
		var stat unix.Stat_t
		if unix.Stat(path, &stat) != nil {
			continue
		}
		// A denial counts only if this process owns the file, or root has become the server's user and the file is not
		// root's. Root's files are handed over to the server, and the rights of a third user say nothing about the
		// server's.
		isOwner := int(stat.Uid) == os.Geteuid()
		actsAsServer := os.Getuid() == 0 && stat.Uid != 0
		err := unix.Faccessat(unix.AT_FDCWD, path, unix.W_OK, unix.AT_EACCESS)
		deniesServer := errors.Is(err, fs.ErrPermission) && (isOwner || actsAsServer)
		if errors.Is(err, unix.EROFS) || deniesServer {
			return path + ": " + err.Error()
		}
	}
	return ""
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
	best := m.chooseTarget()
	c := m.Choice // when a damaged source is replaced, the adoptions and the way back stay
	c.Mirror = m.Name
	c.End = s.End
	c.Seen = m.newestTID()
	c.Staged = m.mustCopy(s, best)
	c.Newest = p.takesNewest(m)
	// A backend that is out of sync may be resynced before the decision applies, and must then be cut back.
	mustKeepEnd := p.At.TID != 0 || (!c.Newest && !m.inSync(s))
	canBeCut := s.End != 0 && s.file() != nil
	c.Cut = c.Staged || s.End < s.Last || (mustKeepEnd && canBeCut)
	m.target = s
	if c.Staged {
		m.target = best
	}
	if m.target == nil {
		hint := "restore the archive into the file of a ZEO backend, and name that backend with -from"
		if other := find(m.Sources, (*Source).isOnRunningHost); other != nil {
			hint = p.adviceToRunOn(other.Host)
		} else if other := find(m.Sources, func(s *Source) bool { return s.Host != "" }); other != nil {
			hint = "start or replace a host that has one; then, for example " + p.adviceToRunOn(other.Host)
		}
		return location.Refuse(hint, "mirror %s has no <filestorage> backend on this machine", m.Name)
	}
	if err := p.checkTarget(m); err != nil {
		return err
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

// mustCopy reports whether s is copied to target, which may be nil, instead of being served where it is.
func (m *Mirror) mustCopy(s, target *Source) bool {
	if s.Kind != Backend {
		return true
	}
	canBeCopied := s.End != 0 && s.place.Target != ""
	onlyTargetCanServe := !m.isUsable(s) && target != nil && m.isUsable(target)
	return canBeCopied && onlyTargetCanServe
}

// checkTarget refuses a target that is not usable. If the restore is possible nowhere else, it accepts a disabled target,
// because only a running mirror can enable a backend.
func (p *Plan) checkTarget(m *Mirror) error {
	t, s := m.target, m.Chosen
	if m.isUsable(t) {
		return nil
	}
	reason := cmp.Or(t.Unwritable, "it is disabled")
	hint := "correct that, or add a backend to the configuration"
	other := find(m.Sources, func(v *Source) bool {
		hasState := s.isBackup() || v.End == s.End
		return v.Kind == Backend && v.isOnRunningHost() && m.isUsable(v) && hasState
	})
	isReadOnlyMirror := !m.hasSource(func(v *Source) bool { return v.file() != nil })
	switch {
	case other != nil:
		hint = p.adviceToRunOn(other.Host)
	case isReadOnlyMirror: // it is served as it is
		return nil
	case t.Unwritable == "":
		p.warn("mirror %s: %v is disabled, but no other can take the data; the restore enables it", m.Name, t)
		return nil
	}
	return location.Refuse(hint, "mirror %s: cannot restore into %v: %s", m.Name, t, reason)
}

// dirs returns the directories that a local backend needs.
func (m *Mirror) dirs(s *Source) []string {
	return (&config.Mirror{StateDir: m.here.StateDir, Members: []config.Storage{*s.member}}).Dirs()
}

// NewDirs returns the directories that must be created before [Plan.Run]. If a mirror has a membership record, they
// include only the target's: a missing directory of another backend is then more likely to be on a disk that is not
// mounted.
func (p *Plan) NewDirs() (all []string) {
	all = []string{string(p.dir)}
	for _, m := range p.restored() {
		all = append(all, m.creatableDirs()...)
	}
	return missingDirs(all)
}

// creatableDirs returns the directories of the target, and of the backends that mayCreateDirs accepts.
func (m *Mirror) creatableDirs() (all []string) {
	for _, s := range m.Sources {
		if s == m.target || m.mayCreateDirs(s) {
			dirs := m.dirs(s)
			if f := s.file(); f != nil && f.BlobDir != "" { // the storage creates the blob directory itself
				dirs[len(dirs)-1] = filepath.Dir(filepath.Clean(f.BlobDir))
			}
			all = append(all, dirs...)
		}
	}
	return all
}

// missingDirs returns the dirs that do not exist, sorted and each once. It modifies dirs.
func missingDirs(dirs []string) []string {
	slices.Sort(dirs)
	return slices.DeleteFunc(slices.Compact(dirs), osfile.TargetExists)
}

// StartObstacles describes the mirrors that the restore has left without data and directories. Only the operator knows
// whether such a database was never used: its archive is also empty if the backup has never worked.
func (p *Plan) StartObstacles() (lines []string) {
	mayHaveData := func(s *Source) bool { return s.hasData() || s.unreadable() }
	for _, m := range p.Mirrors {
		if !slices.Contains(p.Untouched, m.Name) || m.hasSource(mayHaveData) {
			continue
		}
		if dirs := missingDirs(m.creatableDirs()); len(dirs) > 0 {
			lines = append(lines, fmt.Sprintf("mirror %s was not restored, and lacks directories; mount its disks or, only if it is to start empty, run: %s",
				m.Name, running.InstallCommand(dirs...)))
		}
	}
	return lines
}

// mayCreateDirs reports whether the restore may create the directories of s, although s is not the target.
func (m *Mirror) mayCreateDirs(s *Source) bool {
	return s.isLocalFile() && !m.hasRecord() && mounts.Missing(mounts.Configured(), m.dirs(s)) == ""
}

// ResyncObstacles describes the backends that cannot follow the restore, because [Plan.NewDirs] leaves out their
// directories. It cannot see the directories of another host, and so describes every empty backend there.
func (p *Plan) ResyncObstacles(ctx context.Context) (lines []string) {
	for _, m := range p.restored() {
		for _, s := range m.Sources {
			isEmptyBackend := s.Kind == Backend && s.Last == 0
			if !isEmptyBackend || s.Unwritable == diskHangs || m.isDisabled(s) {
				continue
			}
			if s.isOnRunningHost() {
				lines = append(lines, fmt.Sprintf("mirror %s: %v is resynced only if its directory exists; check the status", m.Name, s))
			} else if s.isLocalFile() {
				dir := filepath.Dir(s.file().Path)
				stat := func(context.Context) (fs.FileInfo, error) { return os.Stat(dir) }
				if _, err := examine.Ask(ctx, stat); errors.Is(err, fs.ErrNotExist) {
					lines = append(lines, fmt.Sprintf("mirror %s: %v is not resynced until its directory exists; mount its disk or, if the disk is new, "+
						"run: %s", m.Name, s, running.InstallCommand(dir)))
				}
			}
		}
	}
	return lines
}
