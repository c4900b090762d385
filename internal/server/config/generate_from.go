package config

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/zeoraid/raidstorage/internal/call/limits"
	"github.com/zeoraid/raidstorage/internal/server/setup/archiveurl"
)

// envMark stands for the "$" of a reference to the environment, which the new file keeps unexpanded.
const envMark = "\x00"

// readSource reads the configuration file to convert, with its includes and definitions expanded.
// Its comments are dropped.
func (g *generator) readSource() error {
	if isDataFile(g.From) {
		return g.useDataFile()
	}
	if g.BlobDir != "" {
		return errors.New("-blob-dir requires a data file in -from")
	}
	if g.From == "" {
		return nil
	}
	b, root, err := newLoader(Options{}).loadFile(g.From)
	switch {
	case err != nil:
		return err
	case len(b.l.faults.all) > 0:
		return &Error{Faults: b.l.faults.sorted()}
	case b.config.Cluster != nil:
		return fmt.Errorf("%s already has a <cluster>; edit that file instead", quote(g.From))
	case b.mirrored && len(g.Hosts) == 0:
		return fmt.Errorf("%s already has a <raidstorage>; extend it with zeoraid add, or convert it to a cluster with -hosts", quote(g.From))
	}
	g.old, g.files, g.out.Adopt = root, make(map[Pos]Storage), b.mirrored
	for _, v := range b.config.Storages {
		missing := "" // without it, the mirror would serve an empty database, or forget which backends are stale
		if f, ok := v.Kind.(*FileStorage); ok && !f.ReadOnly {
			g.files[v.Pos] = v
			if !mayExist(f.Path) {
				missing = "the database " + quote(absolute(f.Path))
			}
		} else if m, ok := v.Kind.(*Mirror); ok {
			g.files[v.Pos] = v
			if !hasRecord(m.StateDir) {
				missing = "the membership record in " + quote(absolute(m.StateDir))
			}
		}
		if missing != "" {
			return &Error{Faults: []Fault{{Pos: v.Pos, Message: missing + " does not exist",
				Hint: "mount its disk, and run this command in the working directory of its server"}}}
		}
	}
	if len(g.files) == 0 {
		return fmt.Errorf("%s has no writable <filestorage> to mirror", quote(g.From))
	}
	// Values from the environment may be secrets. They stay references unless an %include depends on one.
	l := newLoader(Options{Getenv: func(name string) (string, bool) { return envMark + "(" + name + ")", true }})
	if unexpanded, _, err := l.parseFile(g.From); err == nil && len(l.faults.all) == 0 {
		g.old = unexpanded
	} else {
		g.out.Private = true
	}
	return nil
}

// isDataFile reports whether path begins like a Data.fs.
func isDataFile(path string) bool {
	f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0) // it may be a named pipe
	if err != nil {
		return false // loading it reports the error
	}
	defer f.Close() // nothing was written
	var magic [4]byte
	_, err = f.ReadAt(magic[:], 0)
	return err == nil && slices.Contains([]string{"FS21", "FS30"}, string(magic[:]))
}

// useDataFile makes the source what "runzeo -f FILE" serves.
func (g *generator) useDataFile() error {
	if g.BlobDir != "" && !mayExist(g.BlobDir) {
		return fmt.Errorf("the blob directory %s does not exist", quote(g.BlobDir))
	}
	f := defaultFileSettings()
	f.Path, f.BlobDir = g.From, g.BlobDir
	g.old.subs = []*node{{}}
	g.files = map[Pos]Storage{{}: {Name: "1", Kind: &f}}
	g.out.NoBlobs = g.BlobDir == ""
	return nil
}

// moveMirror writes a standalone mirror with its backends on the first host, and new ones on the others.
func (g *generator) moveMirror(n *node, name string, m *Mirror) {
	g.line("")
	g.open("raidstorage", name)
	g.comment("The state of the existing mirror. The other hosts create this directory.")
	g.key("state-dir", absolute(m.StateDir))
	full := CountFull(m.Members)
	if m.WriteQuorum == 0 && limits.DefaultWriteQuorum(full+len(g.Dirs)) > full {
		g.lowerQuorum()
	}
	n.keys = slices.DeleteFunc(n.keys, func(e entry) bool { return e.key == "state-dir" })
	for _, v := range m.Members {
		if backend := n.find(v.Pos); backend != nil {
			backend.keys = slices.Insert(backend.keys, 0, entry{key: "host", value: g.hostAt(0)})
		}
	}
	g.copyBody(n)
	settings := m.fileSettings()
	g.newBackends(name, &settings, n)
	g.close("raidstorage")
}

// take removes a section from the source and returns it, or an empty node if there is none.
func (g *generator) take(typ string, dropAddress bool) *node {
	i := slices.IndexFunc(g.old.subs, func(n *node) bool { return n.typ == typ })
	if i < 0 {
		return &node{}
	}
	n := g.old.subs[i]
	g.old.subs = slices.Delete(g.old.subs, i, i+1)
	n.keys = slices.DeleteFunc(n.keys, func(e entry) bool { return dropAddress && e.key == "address" })
	return n
}

// convert writes a top-level section of the source.
func (g *generator) convert(n *node) {
	switch v := g.files[n.pos]; k := v.Kind.(type) {
	case *Mirror:
		g.moveMirror(n, v.Name, k)
		return
	case *FileStorage:
		k.PackGCSet = false // recipes write the default, which does not show that no other database refers to this one
		g.mirror(v.Name, k)
		return
	}
	if n.typ == "runner" { // the rest configures zdaemon
		n.subs, n.keys = nil, slices.DeleteFunc(n.keys, func(e entry) bool { return e.key != "user" && e.key != "umask" })
		if len(n.keys) == 0 {
			return
		}
	}
	g.line("")
	g.copySection(n)
}

func (g *generator) copySection(n *node) {
	g.open(n.typ, n.name)
	g.copyBody(n)
	g.close(n.typ)
}

// isPath reports whether the value of e names a file or directory.
func (e entry) isPath() bool {
	switch e.key {
	case "path", "blob-dir", "temp-dir", "pid-filename", "certificate", "key", "authenticate", "token-file", "key-file", "credentials-file":
		return true
	case "address", "server", "on-event":
		return strings.Contains(e.value, "/") && !strings.Contains(e.value, ":")
	}
	return e.key == "url" && archiveurl.Scheme(e.value) == ""
}

// copyBody writes the contents of n. It makes paths absolute, because a service starts in another directory.
func (g *generator) copyBody(n *node) {
	for _, e := range n.keys {
		special := e.value == "" || LogFile{Path: e.value}.Standard() || strings.HasPrefix(e.value, "~") || strings.HasPrefix(e.value, envMark)
		if e.isPath() && !special && !filepath.IsAbs(e.value) {
			e.value = absolute(e.value)
		}
		g.key(e.key, e.value)
	}
	for _, sub := range n.subs {
		g.copySection(sub)
	}
}
