package show

import (
	"maps"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage/zodb"
)

// mentions returns the sorted names of the classes and functions in o that equal module or lie within it.
func mentions(o *zodb.Object, module string) []string {
	s := nameSearch{module: module, found: make(map[string]bool), visited: make(map[any]bool)}
	s.visit(o.Class, o.Args, o.State)
	for len(s.deferred) > 0 {
		values := s.deferred
		s.deferred = nil
		s.visit(values...)
	}
	return slices.Sorted(maps.Keys(s.found))
}

const (
	maxRecursion = 1000
	maxClassName = 1000
)

type nameSearch struct {
	module   string
	found    map[string]bool
	visited  map[any]bool // values can be shared and cyclic
	depth    int
	deferred []any // values below maxRecursion
}

func (s *nameSearch) visit(values ...any) {
	if s.depth == maxRecursion {
		s.deferred = append(s.deferred, values...)
		return
	}
	s.depth++
	for _, value := range values {
		switch v := value.(type) {
		case zodb.Class:
			s.check(v)
		case zodb.Ref:
			s.check(v.Class)
		case zodb.Tuple:
			if len(v) > 0 && s.enter(&v[0]) {
				s.visit(v...)
			}
		case *zodb.List:
			if len(v.Items) > 0 && s.enter(v) {
				s.visit(v.Items...)
			}
		case *zodb.Dict:
			if len(v.Pairs) > 0 && s.enter(v) {
				s.visitPairs(v.Pairs)
			}
		case *zodb.Instance:
			if s.enter(v) {
				s.visit(v.Callable, v.Args, v.State)
				s.visit(v.Items...)
				s.visitPairs(v.Pairs)
			}
		}
	}
	s.depth--
}

func (s *nameSearch) visitPairs(pairs []zodb.Pair) {
	for _, p := range pairs {
		s.visit(p.Key, p.Value)
	}
}

func (s *nameSearch) enter(pointer any) bool {
	first := !s.visited[pointer]
	s.visited[pointer] = true
	return first
}

func (s *nameSearch) check(c zodb.Class) {
	name := c.Module[:min(len(c.Module), maxClassName)] + "." + c.Name[:min(len(c.Name), maxClassName)]
	if rest, ok := strings.CutPrefix(name, s.module); ok && (rest == "" || rest[0] == '.') {
		s.found[name] = true
	}
}
