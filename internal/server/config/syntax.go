package config

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/zeoraid/raidstorage/internal/disk/fileproc"
	"github.com/zeoraid/raidstorage/internal/disk/tempdir"
)

// The line syntax follows cfgparser.py of ZConfig 4.3, and must not accept more: comments are whole
// lines, section headers are not substituted, section names and types are converted to lower case,
// and an included file must close the sections that it opens. Unlike ZConfig, the parser continues
// after a fault, so that all faults are reported at once.

// node is a parsed section. The root node is the file itself.
type node struct {
	typ, name string // in lower case; name is empty for none
	pos, end  Pos    // of the start tag and of the end tag
	keys      []entry
	subs      []*node
}

// entry is a key with its value after substitution.
type entry struct {
	key   string // in lower case
	value string
	pos   Pos
	bad   bool // the value could not be substituted, which was reported
}

// maxDepth bounds the nesting of sections, and with it the recursion of the builder. Real files
// need at most four levels.
const maxDepth = 32

// parser reads one file into the section in which it is included.
type parser struct {
	loader  *loader
	file    string
	line    int
	outer   int      // number of sections that the including files have open
	chain   []string // absolute paths of the files being read, ending with this one
	stack   []*node  // the open sections; the first was not opened by this file
	stop    bool     // a fatal fault has occurred
	strayCR bool     // the current line has a carriage return inside it
}

func (p *parser) pos() Pos { return Pos{File: p.file, Line: p.line} }

func (p *parser) fault(format string, args ...any) {
	hint := ""
	if p.strayCR {
		hint = "the line contains a carriage return, which does not end it; save the file with LF or CRLF line ends"
	}
	p.loader.faults.add(p.pos(), fmt.Sprintf(format, args...), hint)
}

func (p *parser) top() *node { return p.stack[len(p.stack)-1] }

// parse reads text, the contents of the file.
func (p *parser) parse(text string) {
	text = strings.TrimPrefix(text, "\ufeff") // some editors write a byte order mark
	if hasOnlyCarriageReturns(text) {         // ZConfig would see one line
		text = strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(text)
	}
	if p.stop = !p.check(text); p.stop {
		return
	}
	for line := range strings.Lines(text) {
		p.line++
		line = strip(line)
		p.strayCR = strings.Contains(line, "\r")
		p.parseLine(line)
		if p.stop {
			return
		}
	}
	for _, open := range p.stack[1:] {
		p.loader.faults.add(open.pos, fmt.Sprintf("section <%s> is not closed", quoteName(open.typ)), "")
	}
}

// hasOnlyCarriageReturns reports whether carriage returns alone end the lines of text.
func hasOnlyCarriageReturns(text string) bool { return !strings.Contains(rstrip(text), "\n") }

// check reports whether text is valid UTF-8, and records a fault if not.
func (p *parser) check(text string) bool {
	for line := range strings.Lines(text) {
		p.line++
		if !utf8.ValidString(line) {
			p.fault("the file is not in UTF-8")
			return false
		}
	}
	p.line = 0
	return true
}

func (p *parser) parseLine(line string) {
	switch {
	case line == "" || line[0] == '#':
	case strings.HasPrefix(line, "</"):
		if !strings.HasSuffix(line, ">") {
			p.fault("malformed section end: no \">\" at the end of the line")
			return
		}
		p.endSection(lower(rstrip(line[2 : len(line)-1])))
	case line[0] == '<':
		if !strings.HasSuffix(line, ">") {
			p.fault("malformed section start: no \">\" at the end of the line")
			return
		}
		p.startSection(line[1 : len(line)-1])
	case line[0] == '%':
		p.directive(line[1:])
	default:
		p.keyValue(line)
	}
}

// startSection parses the text between "<" and ">".
func (p *parser) startSection(header string) {
	header, empty := strings.CutSuffix(header, "/")
	typ, rest := cutName(rstrip(header))
	name, tail := cutName(lstrip(rest))
	if typ == "" || tail != "" || rest != "" && lstrip(rest) == rest {
		p.fault("malformed section header; expected <type> or <type name>")
		typ = "" // still match its end tag
	}
	if p.outer+len(p.stack) > maxDepth {
		p.fault("sections are nested more than %d deep", maxDepth)
		p.stop = true
		return
	}
	n := &node{typ: lower(typ), name: lower(name), pos: p.pos(), end: p.pos()}
	if n.typ != "" {
		p.top().subs = append(p.top().subs, n)
	}
	if !empty {
		p.stack = append(p.stack, n)
	}
}

// endSection closes the innermost section. After a mismatch, it closes the section that typ names.
func (p *parser) endSection(typ string) {
	if len(p.stack) == 1 {
		p.fault("</%s> closes no section", quoteName(typ))
		return
	}
	open := p.top()
	if open.typ == typ || open.typ == "" {
		open.end = p.pos()
		p.stack = p.stack[:len(p.stack)-1]
		return
	}
	p.fault("</%s> does not close <%s> of line %d", quoteName(typ), quoteName(open.typ), open.pos.Line)
	for i := len(p.stack) - 1; i > 0; i-- {
		if p.stack[i].typ == typ {
			p.stack = p.stack[:i]
			return
		}
	}
}

func (p *parser) keyValue(line string) {
	key, rest := cutName(line)
	if key == "" {
		p.fault("malformed line: neither key nor section")
		return
	}
	if !isBasicKey(key) {
		if i := strings.IndexAny(key, "=:"); i >= 0 && i+1 < len(key) {
			key = key[:i+1] + "..." // the value may be a secret
		}
		p.fault("%s is not a valid key: a key consists of letters, digits, '-', '.' and '_'", quote(key))
		return
	}
	value, err := p.loader.substitute(lstrip(rest))
	if err != nil {
		p.fault("%s: %v", lower(key), hideSecret(lower(key), lstrip(rest), err))
	}
	if p.loader.secret {
		p.loader.faults.secret[p.pos()] = true
	}
	n := p.top()
	n.keys = append(n.keys, entry{key: lower(key), value: value, pos: p.pos(), bad: err != nil})
}

// directive reads what follows a "%".
func (p *parser) directive(line string) {
	name, rest := cutName(line)
	arg := lstrip(rest)
	var run func(string)
	switch name {
	case "define":
		run = p.define
	case "include":
		run = p.include
	case "import":
		run = p.importPackage
	case "":
		p.fault("malformed directive")
		return
	default:
		p.loader.faults.unknown(p.pos(), "unknown directive %"+quoteName(name), name, []string{"define", "import", "include"})
		return
	}
	if arg == "" {
		p.fault("%%%s needs an argument", name)
		return
	}
	run(arg)
}

func (p *parser) define(arg string) {
	name, raw := arg, ""
	if i := strings.IndexFunc(arg, isSpace); i >= 0 {
		name, raw = arg[:i], lstrip(arg[i:])
	}
	name = lower(name)
	defines := p.loader.defines
	// ZConfig compares the text of the second definition with the value of the first.
	if old, ok := defines[name]; ok && old != raw {
		if p.loader.secrets[name] {
			p.fault("%s is already defined, from the environment", quote(name))
			return
		}
		if looksSecret(name, old) {
			p.fault("%s is already defined", quote(name))
			return
		}
		p.fault("%s is already defined, as %s", quote(name), quote(old))
		return
	}
	if n := nameLength(name); n == 0 || n != len(name) {
		p.fault("%%define: %s is not a valid name: a name consists of letters, digits and '_'", quote(name))
		return
	}
	value, err := p.loader.substitute(raw)
	if err != nil {
		p.fault("%%define %s: %v", name, hideSecret(name, raw, err))
		if p.loader.partial {
			return
		}
		value = "" // avoid a second fault where it is used
	}
	defines[name], p.loader.secrets[name] = value, p.loader.secret
}

// importPackage accepts the packages whose section types are built in. Importing them is optional.
func (p *parser) importPackage(arg string) {
	name, err := p.loader.substitute(arg)
	if err != nil {
		p.fault("%%import: %v", err)
		return
	}
	known := []string{"gocept.zeoraid", "ZEO", "ZODB", "zdaemon", "ZConfig.components.logger", "zc.zlibstorage"}
	if slices.Contains(known, name) || name == "tempstorage" { // never suggested: it does not keep data
		return
	}
	const advice = "only Python can load it, so remove the line and the package's sections (see docs/guide/moving.md)"
	p.loader.faults.unknown(p.pos(), fmt.Sprintf("%%import of the unknown package %s; %s", quote(name), advice), name, known)
}

// cutName splits s at the first space or parenthesis, which is where ZConfig ends the name of a
// key, section or type.
func cutName(s string) (name, rest string) {
	i := strings.IndexFunc(s, func(r rune) bool { return isSpace(r) || r == '(' || r == ')' })
	if i < 0 {
		return s, ""
	}
	return s[:i], s[i:]
}

// isBasicKey reports whether s has ZConfig's datatype basic-key.
func isBasicKey(s string) bool {
	odd := func(r rune) bool { return !isNameChar(r) }
	return s != "" && isASCIILetter(rune(s[0])) && !strings.ContainsFunc(s, odd)
}

func isASCIILetter(r rune) bool { return ('a' <= r && r <= 'z') || ('A' <= r && r <= 'Z') }

func isNameChar(r rune) bool {
	isDigit := '0' <= r && r <= '9'
	return isASCIILetter(r) || isDigit || strings.ContainsRune("-._", r)
}

// isSpace matches Python's white space: that of Unicode, and the four ASCII separators.
func isSpace(r rune) bool { return unicode.IsSpace(r) || 0x1c <= r && r <= 0x1f }

func strip(s string) string  { return strings.TrimFunc(s, isSpace) }
func lstrip(s string) string { return strings.TrimLeftFunc(s, isSpace) }
func rstrip(s string) string { return strings.TrimRightFunc(s, isSpace) }
func lower(s string) string  { return strings.ToLower(s) }

// Limits of the input, including all files that %include adds.
const (
	maxBytes    = 1 << 20 // of all files together
	maxFiles    = 256
	maxIncludes = 16 // nesting depth
)

// loader is the state that the files of one configuration share.
type loader struct {
	getenv   func(string) (string, bool)
	host     string            // Options.Host
	text     *string           // if not nil, it replaces the contents of the main file
	dir      string            // the value of dirVariable
	defines  map[string]string // by name in lower case
	secrets  map[string]bool   // the defines whose values come from the environment
	secret   bool              // whether the last substitution used the environment
	denied   bool              // whether a file could not be read for lack of permission
	expanded int               // total bytes produced by substitution
	bytes    int64             // read so far
	files    int
	omitted  bool // whether an %include that could hold storages has failed
	partial  bool // faults may be ignored, so a failed %define must also fail its uses
	terse    bool // warnings are not shown, so no disk is read just for one
	faults   faults
	disks    *tempdir.Disks    // for looking at paths on disks that may hang
	prober   *fileproc.Process // Options.FileProcess, or nil if it is not needed
}

// include parses another file in place of the directive. As in ZConfig, the path is relative to the
// including file, and may be a file URL.
func (p *parser) include(arg string) {
	omitted := p.top().typ != "admin"
	defer func() { p.loader.omitted = p.loader.omitted || omitted }()
	name, err := p.loader.substitute(arg)
	if p.loader.secret {
		p.loader.faults.secret[p.pos()] = true
	}
	if err == nil {
		name, err = includedPath(p.file, name)
	}
	if err != nil {
		p.fault("%%include: %v", err)
		return
	}
	if len(p.chain) > maxIncludes {
		p.fault("%%include: nested more than %d files deep", maxIncludes)
		return
	}
	abs := absolute(name)
	if slices.Contains(p.chain, abs) {
		p.fault("%%include: %s includes itself", quote(name))
		return
	}
	text, err := p.loader.read(name)
	if err != nil {
		if failed, ok := errors.AsType[*fs.PathError](err); ok {
			err = fmt.Errorf("%s: %w", quote(failed.Path), failed.Err)
		}
		p.fault("%%include: %v", err)
		return
	}
	sub := &parser{
		loader: p.loader, file: name, outer: p.outer + len(p.stack) - 1,
		chain: append(slices.Clone(p.chain), abs), stack: []*node{p.top()},
	}
	sub.parse(text)
	p.stop, omitted = sub.stop, false
}

// includedPath resolves the argument of an %include in the file base.
func includedPath(base, name string) (string, error) {
	scheme, rest, isURL := strings.Cut(name, "://")
	switch {
	case isURL && lower(scheme) == "file":
		_, path, ok := strings.Cut(rest, "/")
		if !ok {
			return "", fmt.Errorf("%s does not name a file", quote(name))
		}
		name = "/" + path
	case isURL:
		return "", fmt.Errorf("%s: only files can be included", quote(name))
	}
	name, fragment, _ := strings.Cut(name, "#")
	if fragment != "" {
		return "", fmt.Errorf("%s: a path must not contain \"#\"", quote(name+"#"+fragment))
	}
	// ZConfig converts the path to a URL, from which Python removes these characters.
	name = strings.NewReplacer("\t", "", "\r", "", "\n", "").Replace(name)
	if plain, err := url.PathUnescape(name); err == nil {
		name = plain
	}
	if strings.ContainsRune(name, 0) || strings.HasSuffix(name, "/") {
		return "", fmt.Errorf("%s is not a valid file path", quote(name))
	}
	if filepath.IsAbs(name) {
		return filepath.Clean(name), nil
	}
	return filepath.Join(filepath.Dir(base), name), nil
}

// read returns the contents of a file, subject to the input limits.
func (l *loader) read(path string) (_ string, err error) {
	defer func() { l.denied = l.denied || errors.Is(err, os.ErrPermission) }()
	if l.files++; l.files > maxFiles {
		return "", fmt.Errorf("more than %d files", maxFiles)
	}
	if l.files == 1 && l.text != nil {
		return *l.text, nil
	}
	info, err := os.Stat(path)
	if err != nil {
		return "", err
	}
	if !info.Mode().IsRegular() {
		return "", fmt.Errorf("%s is not a regular file", quote(path))
	}
	f, err := os.Open(path)
	if err != nil {
		return "", err
	}
	text, err := io.ReadAll(io.LimitReader(f, maxBytes-l.bytes+1))
	err = errors.Join(err, f.Close())
	l.bytes += int64(len(text))
	switch {
	case err != nil:
		return "", err
	case l.bytes > maxBytes:
		return "", fmt.Errorf("%s makes the configuration longer than %d bytes", quote(path), maxBytes)
	}
	return string(text), nil
}

// dirVariable stands for the directory of the main file, unless the file defines that name. It lets a
// file name its neighbors wherever they are copied.
const dirVariable = "CONFIG_DIR"

// Limits of substitution. Without them, each %define could double the size of a value.
const (
	maxValue    = 64 << 10 // bytes of one substituted value
	maxExpanded = 16 << 20 // bytes of all of them
)

// substitute expands $name and ${name} from the defines (ignoring case), $(NAME) from the
// environment, and $$ to $, like substitution.py of ZConfig 4.3. Substituted text is not expanded
// again, and $(NAME|default) is a fault. It sets l.secret if the result depends on the environment.
func (l *loader) substitute(s string) (string, error) {
	l.secret = false
	if !strings.Contains(s, "$") {
		return s, nil
	}
	var out strings.Builder
	for s != "" {
		before, after, found := strings.Cut(s, "$")
		out.WriteString(before)
		if !found {
			break
		}
		value, rest, err := l.reference(after)
		if err != nil {
			return "", err
		}
		out.WriteString(value)
		s = rest
		if out.Len()+len(s) > maxValue {
			return "", fmt.Errorf("the expanded value is longer than %d bytes", maxValue)
		}
	}
	l.expanded += out.Len()
	if l.expanded > maxExpanded {
		return "", fmt.Errorf("the expanded values are together longer than %d bytes", maxExpanded)
	}
	return out.String(), nil
}

// reference evaluates what follows a "$".
func (l *loader) reference(s string) (value, rest string, err error) {
	if s == "" {
		return "", "", fmt.Errorf(`a lone "$" at the end; write "$$" for a dollar sign`)
	}
	if s[0] == '$' {
		return "$", s[1:], nil
	}
	open, end := "", ""
	switch s[0] {
	case '{':
		open, end = "{", "}"
	case '(':
		open, end = "(", ")"
	}
	s = s[len(open):]
	n := nameLength(s)
	if n == 0 {
		return "", "", fmt.Errorf(`no name follows "$%s"; write "$$" for a dollar sign`, open)
	}
	name, rest := s[:n], s[n:]
	rest, closed := strings.CutPrefix(rest, end)
	if !closed {
		return "", "", fmt.Errorf("no %q follows %q", end, "$"+open+name)
	}
	if open == "(" {
		value, ok := l.getenv(name)
		if !ok {
			return "", "", fmt.Errorf("$(%s): the environment variable is not set", quoteName(name))
		}
		l.secret = true
		return value, rest, nil
	}
	value, ok := l.defines[lower(name)]
	if !ok && lower(name) == lower(dirVariable) {
		value, ok = l.dir, true
	}
	if !ok {
		return "", "", fmt.Errorf("$%s is not defined", quoteName(name))
	}
	l.secret = l.secret || l.secrets[lower(name)]
	return value, rest, nil
}

// nameLength returns the length of the identifier at the start of s.
func nameLength(s string) int {
	for i, r := range []byte(s) {
		letter := 'a' <= r|0x20 && r|0x20 <= 'z' || r == '_'
		if !letter && (i == 0 || r < '0' || '9' < r) {
			return i
		}
	}
	return len(s)
}
