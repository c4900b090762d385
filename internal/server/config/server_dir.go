package config

// The state of the server itself, such as the embedded etcd and the decision of a restore, is in the state
// directory of one of its mirrors: the server's state directory. The first start chooses it. Each start
// notes it in the state directories of all mirrors, so that no edit of the file selects another by accident.

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/disk/tempdir"
	"github.com/zeoraid/raidstorage/internal/format/statefile"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
)

const serverNoteName = "server.json"

// serverNote describes how the last start has used a state directory. The zero value is none.
type serverNote struct {
	Mirror   string   `json:"mirror"`
	Backends []string `json:"backends"` // their sorted identities
	Cluster  bool     `json:"cluster"`
	// ServerDir is the server's state directory. It is relative to this one, so that a site can be moved or copied.
	ServerDir string `json:"server_dir"`
	// Generation rises when that directory changes. A mirror that was not configured then has an outdated note.
	Generation int `json:"generation"`
	// Config is the absolute path of the configuration file, if there was one.
	Config string `json:"config,omitempty"`
	// Files has the absolute paths of the data files, which may depend on the server's environment.
	Files []string `json:"files,omitempty"`
}

// readNote returns the note in dir. One that is unreadable, or from before a conversion to or from a cluster,
// counts as none.
func (c *Config) readNote(dir string) (n serverNote) {
	text, err := statefile.ReadFile(filepath.Join(dir, serverNoteName))
	if err != nil || json.Unmarshal(text, &n) != nil || n.Cluster != (c.Cluster != nil) {
		return serverNote{}
	}
	return n
}

// write replaces the note in dir. Like the membership record, it gets the permissions of the lock file.
func (n serverNote) write(dir string) error {
	path := filepath.Join(dir, serverNoteName)
	text, _ := json.Marshal(n) // it cannot fail
	if err := osfile.Replace(path, append(text, '\n')); err != nil {
		return err
	}
	if lock, err := os.Stat(filepath.Join(dir, "lock")); err == nil {
		return os.Chmod(path, lock.Mode().Perm())
	}
	return nil
}

// notedServerDir returns the absolute path in the latest note, or "".
func (c *Config) notedServerDir() (dir string, generation int) {
	for _, own := range c.StateDirs() {
		if n := c.readNote(own); n.Generation > generation {
			dir, generation = filepath.Join(absolute(own), n.ServerDir), n.Generation
		}
	}
	return dir, generation
}

// StateDirs returns the state directories of the served mirrors.
func (c *Config) StateDirs() (dirs []string) {
	for _, m := range Mirrors(c.Storages) {
		dirs = append(dirs, m.StateDir)
	}
	return dirs
}

// hostFiles names what a host of a cluster must keep. The best evidence of its directory comes first.
func hostFiles() []string { return []string{"etcd", "seen.json", "etcd.refound", "addresses.json"} }

// restoreFiles names what any server keeps for restores.
func restoreFiles() []string { return []string{"decision.json", "barrier.json", "mirrors.json"} }

func hasHostFiles(dir string) bool { return osfile.Existing(dir, hostFiles()...) != nil }

// hasBarrier reports whether a standalone server has begun a restore with dir, which may be "", and not finished it.
func hasBarrier(dir string) bool {
	if dir == "" {
		return false
	}
	var barrier struct{ ID string }
	text, err := statefile.ReadFile(filepath.Join(dir, "barrier.json"))
	return err == nil && json.Unmarshal(text, &barrier) == nil && barrier.ID != ""
}

// HostStateDir returns the directory in which a server keeps its own state, such as that of a cluster, or ""
// if there is no mirror. It is the state directory of the mirror that has been used for that before, in any
// order of the mirrors. With several mirrors, HostStateDir reads their state directories.
func (c *Config) HostStateDir() string {
	dirs := c.StateDirs()
	switch len(dirs) {
	case 0:
		return ""
	case 1:
		return dirs[0]
	}
	noted, _ := c.notedServerDir()
	if i := slices.IndexFunc(dirs, func(dir string) bool { return absolute(dir) == noted }); i >= 0 {
		return dirs[i]
	}
	// Older versions have left no notes. They used the first mirror, which therefore wins a tie.
	for _, name := range slices.Concat(hostFiles(), restoreFiles()) {
		if i := slices.IndexFunc(dirs, func(dir string) bool { return osfile.Existing(dir, name) != nil }); i >= 0 {
			return dirs[i]
		}
	}
	return dirs[0]
}

// NoteServerDir updates the notes. The state directories must exist. A failure prevents no start, because
// HostStateDir also recognizes the directory by its files.
func (c *Config) NoteServerDir(logger *slog.Logger) {
	WithDiskTimeout(func() any {
		dir := absolute(c.HostStateDir())
		noted, generation := c.notedServerDir()
		if noted != dir && hasBarrier(noted) {
			dir = noted // its mirror has been taken out, and must find the unfinished restore when it returns
		} else if noted != dir {
			generation++
		}
		for name, m := range Mirrors(c.Storages) {
			rel, err := filepath.Rel(absolute(m.StateDir), dir)
			n := serverNote{
				Mirror:     name,
				Backends:   m.identities(m.StateDir),
				Cluster:    c.Cluster != nil,
				ServerDir:  rel,
				Generation: generation,
				Config:     absoluteOrEmpty(c.Path),
			}
			for _, v := range withBackends(m.Members) {
				if f, ok := v.Kind.(*FileStorage); ok {
					n.Files = append(n.Files, absolute(f.Path))
				}
			}
			if err == nil && !reflect.DeepEqual(n, c.readNote(m.StateDir)) {
				err = n.write(m.StateDir)
			}
			if err != nil {
				logger.Warn("cannot note the server's state directory", "storage", name, "err", err)
			}
		}
		return nil
	})
}

// identities returns the sorted identities that the persistent backends have with the given state directory.
func (m *Mirror) identities(stateDir string) (all []string) {
	for _, v := range m.Members {
		if _, inMemory := v.Kind.(*MemStorage); !inMemory {
			all = append(all, BackendIdentity(v, stateDir))
		}
	}
	slices.Sort(all)
	return all
}

// checkStateKept rejects a file with which the server would start without state that it has. That would
// found a new cluster or mirror, which knows no stale backend and does not own its archives.
func (b *builder) checkStateKept(cluster *node) {
	if len(b.l.faults.all) > 0 {
		return
	}
	c := *b.config // a call that is abandoned outlives the builder
	refuses := func(pos Pos, dir string, problem func() string) bool {
		text, _ := tempdir.Call(b.l.disks, filepath.Join(dir, serverNoteName), func() (string, error) { return problem(), nil }, nil)
		if text != "" {
			b.l.faults.add(pos, text, "")
		}
		return text != ""
	}
	for _, v := range c.Storages {
		if m, ok := v.Kind.(*Mirror); ok && refuses(v.Pos, m.StateDir, func() string { return c.renamedMirror(v.Name, m) }) {
			return
		}
	}
	if cluster != nil {
		refuses(cluster.pos, c.Path, c.abandonedHostFiles)
	}
}

// abandonedHostFiles describes the problem if the mirror with the server's state directory has left the file.
func (c *Config) abandonedHostFiles() string {
	noted, _ := c.notedServerDir()
	if noted == "" || slices.ContainsFunc(c.StateDirs(), hasHostFiles) || !hasHostFiles(noted) {
		return ""
	}
	command := "mv"
	for _, path := range osfile.Existing(noted, slices.Concat(hostFiles(), restoreFiles())...) {
		command += " " + plaintext.Typed(path)
	}
	existing := slices.DeleteFunc(c.StateDirs(), func(dir string) bool { return c.readNote(dir).Mirror == "" })
	if len(existing) == 0 {
		return ""
	}
	return fmt.Sprintf("this host's cluster state is in %s, which is no longer the state directory of a mirror; stop this host, and run: %s %s",
		plaintext.Line(noted), command, plaintext.Typed(absolute(slices.Min(existing))))
}

// renamedMirror describes the problem if m had another name, and would lose its membership record with it.
func (c *Config) renamedMirror(name string, m *Mirror) string {
	if hasRecord(m.StateDir) || c.readNote(m.StateDir).Mirror == name {
		return ""
	}
	for _, dir := range append(dirsOfOtherNames(m.StateDir, name), m.StateDir) {
		n := c.readNote(dir)
		sameBackend := slices.ContainsFunc(m.identities(dir), func(id string) bool { return slices.Contains(n.Backends, id) })
		switch {
		case !sameBackend || n.Mirror == name:
		case c.Cluster != nil:
			return fmt.Sprintf("mirror %s has the backends of mirror %s, and a cluster finds the membership record by that name; keep the name, "+
				`or follow "Rename a database" in docs/setups/sites.md: stop all hosts while all backends are in sync, and delete %s on each`,
				name, plaintext.Line(n.Mirror), plaintext.Line(absolute(filepath.Join(dir, serverNoteName))))
		case hasRecord(dir):
			return fmt.Sprintf("mirror %s has the backends of mirror %s, but not its membership record; to rename that mirror, set: state-dir %s",
				name, plaintext.Line(n.Mirror), plaintext.Line(absolute(dir)))
		}
	}
	return ""
}

// dirsOfOtherNames returns the neighbors of a state directory whose names differ only in that of the mirror.
func dirsOfOtherNames(dir, mirror string) (dirs []string) {
	parent, base := filepath.Split(absolute(dir))
	i := strings.LastIndex(strings.TrimSuffix(base, "-state"), mirror)
	if i < 0 {
		return nil
	}
	entries, _ := os.ReadDir(parent) // it need not exist
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), base[:i]) && strings.HasSuffix(e.Name(), base[i+len(mirror):]) {
			dirs = append(dirs, filepath.Join(parent, e.Name()))
		}
	}
	return dirs
}

// HasRenamed reports whether a state directory of c was last used by a mirror with the given name.
func (c *Config) HasRenamed(mirror string) bool {
	return slices.ContainsFunc(c.StateDirs(), func(dir string) bool { return c.readNote(dir).Mirror == mirror })
}
