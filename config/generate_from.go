package config

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
)

// envMark stands for the "$" of a reference to the environment, which the new file keeps unexpanded.
const envMark = "\x00"

// readSource reads the configuration file to convert, with its includes and definitions expanded.
// Its comments are dropped.
func (g *generator) readSource() error {
	if g.From == "" {
		return nil
	}
	b, root, err := newLoader(Options{}).loadFile(g.From)
	switch {
	case err != nil:
		return err
	case len(b.l.faults.all) > 0:
		return &Error{Faults: b.l.faults.sorted()}
	case b.mirrored:
		return fmt.Errorf("%s already has a <raidstorage>; edit that file instead", quote(g.From))
	}
	g.old, g.files = root, make(map[Pos]Storage)
	for _, v := range b.config.Storages {
		if f, ok := v.Kind.(*FileStorage); ok && !f.ReadOnly {
			if !mayExist(f.Path) { // the mirror would serve an empty database
				return &Error{Faults: []Fault{{Pos: v.Pos, Message: "the database " + quote(absolute(f.Path)) + " does not exist",
					Hint: "mount its disk, and run this command in the working directory of its server"}}}
			}
			g.files[v.Pos] = v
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
	if v, ok := g.files[n.pos]; ok {
		g.mirror(v.Name, v.Kind.(*FileStorage))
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

// copyBody writes the contents of n. It makes paths absolute, because a service starts in another directory.
func (g *generator) copyBody(n *node) {
	for _, e := range n.keys {
		isPath := slices.Contains([]string{"path", "blob-dir", "pid-filename", "certificate", "key", "authenticate", "token-file"}, e.key) ||
			(e.key == "address" || e.key == "server") && strings.Contains(e.value, "/") && !strings.Contains(e.value, ":")
		special := e.value == "" || LogFile{Path: e.value}.Standard() || strings.HasPrefix(e.value, "~") || strings.HasPrefix(e.value, envMark)
		if isPath && !special && !filepath.IsAbs(e.value) {
			e.value = absolute(e.value)
		}
		g.key(e.key, e.value)
	}
	for _, sub := range n.subs {
		g.copySection(sub)
	}
}
