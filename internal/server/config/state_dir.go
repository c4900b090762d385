package config

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"strings"

	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/server/restoring/migrate"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/storage"
)

// stateDir checks the directory of a mirror's membership record, or sets its default, which is next to
// the path scope.
func (b *builder) stateDir(s *section, v *Mirror, scope string) {
	e := s.first("state-dir")
	pos, given := e.pos, e.key != "" && !e.bad
	switch {
	case given && v.StateDir == "":
		s.fault(pos, "state-dir: the value is empty")
	case !given:
		pos = s.pos
		name := cmp.Or(s.name, "1")
		if strings.ContainsAny(name, `/\`) || strings.HasPrefix(name, ".") {
			s.fault(pos, "%s needs the key state-dir: its name is not a valid directory name", s.title())
			return
		}
		v.StateDir = b.defaultStateDir(s, scope, name)
	}
	b.claim(pos, v.StateDir, "the state directory")
}

// Directories of the Debian package's service.
const (
	serviceConfigDir = "/etc/zeoraid"
	serviceStateDir  = "/var/lib/zeoraid"
)

// defaultStateDir returns a directory next to the configuration file. That disk is available
// whenever the server starts, whereas a backend's disk may be missing just when the record is
// needed.
//
// The exception is a buildout part: buildout deletes its directory whenever a package or an option
// changes, and the next start would treat all backends as new. The default is then in buildout's
// var directory, unless a record already exists in the part.
//
// A host with an embedded etcd member keeps no state in the Debian package's configuration directory,
// which the service cannot write. It keeps its directory if it later drops the member or the cluster.
func (b *builder) defaultStateDir(s *section, scope, name string) string {
	beside := stateDirBeside(scope, name)
	if filepath.Dir(absolute(scope)) == serviceConfigDir && !mayExist(beside) {
		moved := filepath.Join(serviceStateDir, name+"-state")
		if c := b.config.Cluster; c != nil && c.Embedded() || mayExist(filepath.Join(moved, "etcd.lock")) {
			return moved
		}
	}
	root, part := buildoutPart(scope)
	if part == "" {
		return beside
	}
	persistent := filepath.Join(root, "var", part+"-"+name+"-state")
	switch here, there := hasRecord(beside), hasRecord(persistent); {
	case here && there:
		s.fault(s.pos, "%s has two membership records, in %s and in %s; set state-dir to the correct one, usually the one with the newer membership.json",
			s.title(), quote(beside), quote(persistent))
		return beside
	case here:
		b.warnings.add(s.pos, fmt.Sprintf("state-dir: the membership record is in %s, which buildout deletes; when all backends are in sync, stop the server, delete that directory and restart: a new record is then created in %s",
			quote(beside), quote(persistent)), "")
		return beside
	case there || mayExist(filepath.Join(root, ".installed.cfg")): // this file marks a buildout root
		return persistent
	}
	return beside
}

func stateDirBeside(scope, name string) string {
	return filepath.Join(filepath.Dir(scope), name+"-state")
}

// buildoutPart returns ROOT and PART if path is below ROOT/parts/PART, and empty strings otherwise.
func buildoutPart(path string) (root, part string) {
	for dir := filepath.Dir(absolute(path)); dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if parts := filepath.Dir(dir); filepath.Base(parts) == "parts" {
			return filepath.Dir(parts), filepath.Base(dir)
		}
	}
	return "", ""
}

// CheckStandalone refuses to serve a mirror standalone on a machine that was a cluster host. With
// an outdated configuration file or unit, this server and the cluster would both accept commits.
func CheckStandalone(m *Mirror) error {
	if !migrate.WasHost(m.StateDir) || hasRecord(m.StateDir) {
		return nil
	}
	dir := plaintext.Line(absolute(m.StateDir))
	return &storage.InvalidError{Op: "start standalone server", Reason: fmt.Sprintf("%[1]s belongs to a host of a cluster that may be serving this mirror; use the configuration file with the <cluster> section, or, to leave the cluster permanently, stop all its hosts and run here: mv %[1]s %[1]s.cluster", dir)}
}

// ExplainCorruptRecord adds a remedy to an error about a corrupt or unreadable membership record: a mirror can
// start without one.
func ExplainCorruptRecord(m *Mirror, err error) error {
	var path string
	if damage, ok := errors.AsType[*storage.CorruptError](err); ok {
		path = damage.Storage
	} else if read, ok := errors.AsType[*fs.PathError](err); ok && read.Op == "read" && osfile.IsBadSector(read) {
		path = read.Path
	}
	if filepath.Dir(path) != filepath.Clean(m.StateDir) || filepath.Ext(path) != ".json" {
		return err
	}
	file := absolute(path) // move only this file: the databases may be in the same directory
	return fmt.Errorf("%w; without a membership record, the next start compares all backends and uses the log with the latest transaction; check that all disks are mounted and all servers are running, then run: mv %s %s",
		err, plaintext.Typed(file), plaintext.Typed(file+".damaged"))
}
