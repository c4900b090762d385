package config

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"
)

// section reads the keys and subsections of a node. end reports everything that was not requested
// as unknown, so the reading code is the only schema.
type section struct {
	*node
	l     *loader
	b     *builder
	known []string // keys that were requested
	types []string // section types that were requested
	taken map[*node]bool
}

func (b *builder) section(n *node) *section {
	return &section{node: n, l: b.l, b: b, taken: make(map[*node]bool)}
}

// title returns the name of the section for messages.
func (s *section) title() string {
	if s.typ == "" {
		return "the file"
	}
	if s.name == "" {
		return "<" + quoteName(s.typ) + ">"
	}
	return "<" + quoteName(s.typ) + " " + quoteName(s.name) + ">"
}

func (s *section) fault(pos Pos, format string, args ...any) {
	s.l.faults.add(pos, fmt.Sprintf(format, args...), "")
}

// all returns the entries of a key.
func (s *section) all(key string) []entry {
	s.known = append(s.known, key)
	var found []entry
	for _, e := range s.keys {
		if e.key == key {
			found = append(found, e)
		}
	}
	return found
}

// one returns the entry of a key that may appear only once.
func (s *section) one(key string) (entry, bool) {
	found := s.all(key)
	if len(found) == 0 {
		return entry{}, false
	}
	for _, e := range found[1:] {
		s.fault(e.pos, "%s appears in %s twice, first in line %d", key, s.title(), found[0].pos.Line)
	}
	return found[0], !found[0].bad
}

// first returns the first entry of a key, whose position is zero if the key is missing.
func (n *node) first(key string) entry {
	if i := slices.IndexFunc(n.keys, func(e entry) bool { return e.key == key }); i >= 0 {
		return n.keys[i]
	}
	return entry{}
}

// require reports a missing key.
func (s *section) require(key string) {
	if s.first(key).key == "" {
		s.fault(s.pos, "%s needs the key %s", s.title(), key)
	}
}

// read parses the value of a key into field, and reports whether the key was present and valid.
func read[T any](s *section, key string, field *T, parse func(string) (T, error)) (Pos, bool) {
	e, ok := s.one(key)
	if !ok {
		return e.pos, false
	}
	v, err := parse(e.value)
	if err != nil {
		if _, missing := errors.AsType[missingDirError](err); missing {
			s.l.faults.missingDirs++
		}
		s.fault(e.pos, "%s: %v", key, err)
		return e.pos, false
	}
	*field = v
	return e.pos, true
}

func (s *section) text(key string, field *string) (Pos, bool) {
	return read(s, key, field, parseText)
}

func (s *section) path(key string, field *string) (Pos, bool) {
	return read(s, key, field, s.l.parsePath)
}

func (s *section) boolean(key string, field *bool) (Pos, bool) {
	return read(s, key, field, parseBool)
}

// integer reads an integer within bounds, both inclusive.
func (s *section) integer(key string, field *int, low, high int64) Pos {
	pos, _ := read(s, key, field, func(text string) (int, error) {
		n, err := between(parseInt, low, high)(text)
		return int(n), err
	})
	return pos
}

// bytes reads a size within bounds, both inclusive.
func (s *section) bytes(key string, field *int64, low, high int64) {
	read(s, key, field, between(parseBytes, low, high))
}

// duration reads a duration within bounds, both inclusive.
func (s *section) duration(key string, field *time.Duration, parse func(string) (time.Duration, error), low, high time.Duration) (Pos, bool) {
	return read(s, key, field, between(parse, low, high))
}

// between restricts a parser to values within bounds, both inclusive.
func between[T cmp.Ordered](parse func(string) (T, error), low, high T) func(string) (T, error) {
	return func(text string) (T, error) {
		v, err := parse(text)
		if err == nil && !(v >= low && v <= high) { // NaN is out of bounds too
			err = fmt.Errorf("%v is not between %v and %v", v, low, high)
		}
		return v, err
	}
}

// reject reports a ZEO key that this server does not support.
func (s *section) reject(key, why string) {
	for _, e := range s.all(key) {
		s.fault(e.pos, "%s: %s", key, why)
	}
}

// ignore warns about a key that has no effect. check validates its value, and may be nil.
func (s *section) ignore(key, why string, check func(string) error) {
	e, ok := s.one(key)
	if !ok {
		return
	}
	if check != nil {
		if err := check(e.value); err != nil {
			s.fault(e.pos, "%s: %v", key, err)
			return
		}
	}
	s.b.warnings.add(e.pos, key+" has no effect: "+why, "")
}

func isBool(text string) error              { _, err := parseBool(text); return err }
func isInt(text string) error               { _, err := parseInt(text); return err }
func isBytes(text string) error             { _, err := parseBytes(text); return err }
func parseText(text string) (string, error) { return text, nil }

// sections returns the sections of the given types, in the file's order.
func (s *section) sections(types ...string) []*node {
	s.types = append(s.types, types...)
	var found []*node
	for _, n := range s.subs {
		if slices.Contains(types, n.typ) {
			found = append(found, n)
			s.taken[n] = true
		}
	}
	return found
}

// only returns the single section of the given types, or nil if there is none.
func (s *section) only(types ...string) *node {
	found := s.sections(types...)
	if len(found) == 0 {
		return nil
	}
	for _, n := range found[1:] {
		s.fault(n.pos, "%s has two sections <%s>, the first in line %d", s.title(), quoteName(n.typ), found[0].pos.Line)
	}
	return found[0]
}

// end reports unknown keys and sections, and ambiguous names.
func (s *section) end() {
	for _, e := range s.keys {
		if !slices.Contains(s.known, e.key) {
			s.l.faults.unknown(e.pos, fmt.Sprintf("unknown key %s in %s", quote(e.key), s.title()), e.key, s.known)
		}
	}
	names := make(map[string]*node)
	for _, n := range s.subs {
		if !s.taken[n] {
			s.l.faults.unknown(n.pos, fmt.Sprintf("unknown section <%s> in %s", quoteName(n.typ), s.title()), n.typ, s.types)
			continue
		}
		if n.name == "" || n.typ == "cluster" || n.typ == "site" { // a cluster or site may have the name of its mirror
			continue
		}
		if slices.Contains(s.known, n.name) {
			s.fault(n.pos, "a section must not have the same name as the key %s", n.name)
		}
		if first := names[n.name]; first != nil {
			s.fault(n.pos, "two sections are named %s, the first in line %d", quote(n.name), first.pos.Line)
			continue
		}
		names[n.name] = n
	}
}
