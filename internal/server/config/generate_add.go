package config

// This file composes the sections of "zeoraid add". It only inserts lines, so every other byte of the file stays.

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/zeoraid/raidstorage/internal/disk/mounts"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
)

// editor adds one section to a valid configuration.
type editor struct {
	generator
	Edit
	config *Config
	root   *node
	lines  []string // of the main file, with their ends
	eol    string
}

// Add returns the edit that adds a to text, which is the file at path, and the configuration that results.
// If the edit has an obstacle, that configuration may be the unchanged one. Add writes nothing.
func Add(path, text, host string, a Addition) (Edit, *Config, error) {
	l := newLoader(Options{Host: host}).withText(text)
	b, root, err := l.loadFile(path)
	if err != nil {
		return Edit{}, nil, err
	}
	if len(l.faults.all) > 0 {
		return Edit{}, nil, &Error{Faults: l.faults.sorted()}
	}
	e := &editor{Edit: Edit{Addition: a}, config: b.config, root: root}
	e.lines, e.eol = splitLines(text)
	if err := e.compose(); err != nil {
		return Edit{}, nil, err
	}
	if l.files > 1 {
		e.Obstacle = "it has an %include"
		return e.Edit, e.config, nil
	}
	edited := e.apply()
	cfg, err := newLoader(Options{Host: host}).withText(edited).load(path)
	if home, part := buildoutPart(path); part != "" && mayExist(filepath.Join(home, ".installed.cfg")) {
		e.Obstacle = "buildout generates it"
	} else {
		e.Text = edited
	}
	return e.Edit, cfg, err
}

// CheckText is [Check] for text, as if it were the file at path.
func CheckText(path, text, host string) (*Report, error) {
	return newLoader(Options{Host: host}).withText(text).check(path, nil)
}

// splitLines splits text where the parser does, and returns the end of its first line.
func splitLines(text string) (lines []string, eol string) {
	if hasOnlyCarriageReturns(text) {
		return strings.SplitAfter(text, "\r"), "\r"
	}
	lines = strings.SplitAfter(text, "\n")
	if strings.HasSuffix(lines[0], "\r\n") {
		return lines, "\r\n"
	}
	return lines, "\n"
}

// apply returns the main file with the insertions.
func (e *editor) apply() string {
	lines := slices.Clone(e.lines)
	for _, v := range e.Insertions {
		line := &lines[v.After-1]
		if !strings.HasSuffix(*line, e.eol[len(e.eol)-1:]) { // the file has no final newline
			*line += e.eol
		}
		*line += strings.ReplaceAll(v.Text, "\n", e.eol)
	}
	return strings.Join(lines, "")
}

// indentOf returns the white space before a line. It knows only the lines of the main file.
func (e *editor) indentOf(pos Pos) string {
	if pos.File != e.config.Path {
		return ""
	}
	line := e.lines[pos.Line-1]
	return line[:len(line)-len(strings.TrimLeft(line, " \t"))]
}

// insert moves the text that has been written to after a line, and indents it like the line at sibling.
func (e *editor) insert(after, sibling Pos) {
	var text strings.Builder
	for line := range strings.Lines(e.text.String()) {
		if line != "\n" {
			text.WriteString(e.indentOf(sibling))
		}
		text.WriteString(line)
	}
	e.text.Reset()
	e.Insertions = append(e.Insertions, Insertion{File: after.File, After: after.Line, Text: text.String()})
}

// appendTo inserts the text that has been written after the last section in n.
func (e *editor) appendTo(n *node) {
	last := n.subs[len(n.subs)-1]
	e.insert(last.end, last.pos)
}

func (e *editor) compose() error {
	if c := e.config.Cluster; c != nil {
		if _, err := c.This(); err != nil {
			return err
		}
	}
	for _, name := range []*string{&e.Mirror, &e.Name, &e.Site, &e.Host} {
		if *name = lower(*name); strings.ContainsFunc(*name, func(r rune) bool { return isSpace(r) || strings.ContainsRune("()<>", r) }) {
			return fmt.Errorf("the name %s is not one word", quote(*name))
		}
	}
	v, err := e.target()
	if err != nil {
		return err
	}
	m, n := v.Kind.(*Mirror), e.root.find(v.Pos)
	if len(n.subs) > 0 {
		e.indent = strings.TrimPrefix(e.indentOf(n.subs[0].pos), e.indentOf(n.pos))
	}
	switch {
	case n.typ != "raidstorage":
		return fmt.Errorf("mirror %s is inside <%s>; add the section by hand", v.Name, n.typ)
	case e.Kind == AddDatabase:
		e.fail(e.addDatabase(m, n))
	case e.Kind == AddBackend:
		e.Mirror = v.Name
		e.fail(e.addBackend(m, n))
	default:
		e.Mirror = v.Name
		e.addBackup(n)
	}
	return e.err
}

// target returns the mirror to extend. For a new database, it returns the one to imitate, which has the server's state.
func (e *editor) target() (Storage, error) {
	var found []Storage
	var names []string
	for name, m := range Mirrors(e.config.Storages) {
		names = append(names, name)
		matches := e.Mirror == "" || e.Mirror == name
		if e.Kind == AddDatabase {
			matches = m.StateDir == e.config.HostStateDir()
		}
		if matches {
			found = append(found, e.config.Storages[IndexOf(e.config.Storages, name)])
		}
	}
	switch {
	case len(names) == 0:
		return Storage{}, fmt.Errorf("%s has no <raidstorage>; to convert it, run: zeoraid init -from %s DIR",
			quote(e.config.Path), plaintext.Typed(e.config.Path))
	case len(found) != 1:
		return Storage{}, fmt.Errorf("choose a mirror with -mirror; the file has: %s", strings.Join(names, ", "))
	}
	return found[0], nil
}

func (e *editor) addBackup(mirror *node) {
	if e.Name == "" {
		e.Name = freeName(mirror.hasSection, "backup", "main")
	}
	e.open("backup", e.Name)
	e.key("url", e.Places[0])
	if e.KeyFile != "" {
		e.key("key-file", e.KeyFile)
	}
	e.close("backup")
	e.appendTo(mirror)
}

func (e *editor) addBackend(m *Mirror, mirror *node) error {
	f := fileIn(e.Places[0], m.fileSettings())
	if c := e.config.Cluster; c != nil {
		e.Host = cmp.Or(e.Host, c.Self)
	}
	if e.Name == "" {
		e.Name = backendName(len(m.Members), mirror.hasSection)
	}
	isConfigured := slices.ContainsFunc(m.Members, func(v Storage) bool {
		return v.Host == e.Host && slices.Contains(ExclusiveResources(v), "file "+f.Path)
	})
	if isConfigured {
		return fmt.Errorf("%s is already a backend of mirror %s", quote(f.Path), e.Mirror)
	}
	e.newBackend(e.Name, e.Host, f)
	e.appendTo(mirror)
	return nil
}

// newBackend writes a backend, which must be empty.
func (e *editor) newBackend(name, host string, f FileStorage) {
	c := e.config.Cluster
	f.CreateDir = c != nil && c.Embedded()
	e.backend(name, host, e.Role, f)
	if c != nil && host != c.Self {
		return
	}
	if hasTransactions(f.Path) {
		e.fail(fmt.Errorf("%s exists; a new backend must be empty, so add the section for existing files by hand", quote(f.Path)))
	}
	e.Edit.Dirs = append(e.Edit.Dirs, filepath.Dir(f.Path))
}

func hasTransactions(path string) bool {
	const magicSize = 4 // a refused reload may have left such a file
	info, err := os.Stat(path)
	return err == nil && info.Size() > magicSize
}

// addDatabase writes a mirror, whose state directory is next to that of the mirror like.
func (e *editor) addDatabase(like *Mirror, likeSection *node) error {
	if IndexOf(e.config.Storages, e.Mirror) >= 0 {
		return fmt.Errorf("%s already has a storage %s", quote(e.config.Path), e.Mirror)
	}
	dirs, hosts, err := e.placeBackends()
	if err != nil {
		return err
	}
	e.line("")
	e.open("raidstorage", e.Mirror)
	parent := filepath.Dir(absolute(like.StateDir))
	if mounts.IsPoint(like.StateDir) { // its parent may not outlive a container
		parent = absolute(like.StateDir)
	}
	stateDir := filepath.Join(parent, stateDirName(e.Mirror))
	if hasRecord(stateDir) {
		return fmt.Errorf("%s belongs to an earlier database of that name; add its section by hand, or choose another name", quote(stateDir))
	}
	if e.config.Cluster == nil || likeSection.first("state-dir").key != "" { // otherwise each host has its own default
		e.key("state-dir", stateDir)
	}
	for i, dir := range dirs {
		e.newBackend(backendName(i, new(node).hasSection), hosts[i], fileIn(dir, defaultFileSettings()))
	}
	e.close("raidstorage")
	e.appendTo(e.root)
	return e.declare()
}

// placeBackends returns the directory and the host of each backend of a new database.
func (e *editor) placeBackends() (dirs, hosts []string, _ error) {
	dirs = e.Places
	if e.config.Cluster == nil {
		if len(dirs) == 1 {
			return nil, nil, errOneBackend
		}
		return dirs, make([]string, len(dirs)), nil
	}
	for _, h := range e.config.Cluster.Hosts {
		if slices.ContainsFunc(withBackends(e.config.Storages), func(v Storage) bool { return v.Host == h.Name }) {
			hosts = append(hosts, h.Name)
		}
	}
	if len(dirs) == 1 {
		dirs = slices.Repeat(dirs, len(hosts))
	}
	if len(dirs) != len(hosts) {
		return nil, nil, fmt.Errorf("got %d directories for the hosts %s; give one for all, or one for each", len(dirs), strings.Join(hosts, ", "))
	}
	return dirs, hosts, nil
}

// declare adds a new database to its site, which by default is a new one.
func (e *editor) declare() error {
	if e.Site == "" && len(e.config.Sites) == 0 {
		if e.Database != "" {
			return errors.New("-as requires -site")
		}
		return nil
	}
	i := slices.IndexFunc(e.config.Sites, func(s Site) bool { return s.Name == cmp.Or(e.Site, e.Mirror) })
	if i >= 0 && e.Site == "" {
		return fmt.Errorf("the site %s exists; name the database's site with -site", e.Mirror)
	}
	if i >= 0 {
		e.Database = cmp.Or(e.Database, e.Mirror)
		e.key("database", e.Database+" "+e.Mirror)
		last := e.config.Sites[i].Databases[len(e.config.Sites[i].Databases)-1].Pos
		e.insert(last, last)
		return nil
	}
	e.Site, e.Database = cmp.Or(e.Site, e.Mirror), cmp.Or(e.Database, "main")
	e.open("site", e.Site)
	e.key("database", e.Database+" "+e.Mirror)
	e.close("site")
	e.appendTo(e.root)
	return nil
}

func (n *node) hasSection(name string) bool {
	return slices.ContainsFunc(n.subs, func(sub *node) bool { return sub.name == name })
}

// freeName returns preferred if that is not taken, or else prefix with the first free number from 2.
func freeName(isTaken func(string) bool, prefix, preferred string) string {
	for i := 2; isTaken(preferred); i++ {
		preferred = prefix + strconv.Itoa(i)
	}
	return preferred
}
