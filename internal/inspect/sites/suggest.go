package sites

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"unicode"
)

// Survey is what was read of one storage, for [Map.Suggest].
type Survey struct {
	Samples Samples // with notes about the other storages
	Unread  bool    // its references are unknown
}

// Suggestion is the <site> sections that the references support.
type Suggestion struct {
	Lines []string
	// Ambiguous means that some lines list candidates. A configuration with such a line does not load.
	Ambiguous bool
}

// Suggest returns sections for the storages that are in no site. Only an operator may apply them, because
// unrelated databases have equal oids and classes.
func (m *Map) Suggest(surveys map[string]Survey) Suggestion {
	s := suggester{m: m, surveys: surveys, drafts: make(map[string]*draft), names: make(map[string]string)}
	for _, storage := range m.storages {
		if site := m.sites[storage]; site == nil {
			s.drafts[storage] = &draft{storages: []string{storage}}
		} else if s.drafts[storage] == nil {
			d := &draft{declared: site}
			for _, v := range site.Databases {
				d.storages, s.drafts[v.Storage], s.names[v.Storage] = append(d.storages, v.Storage), d, v.Name
			}
			s.titles = append(s.titles, site.Name)
		}
	}
	for s.joinOne() { // each step can rule out candidates for another name
	}
	// A section that lists candidates stands for their own sections too, so it comes first.
	for _, withChoices := range []bool{true, false} {
		for _, storage := range m.storages {
			if d := s.drafts[storage]; d.storages[0] == storage && (len(s.choices(d)) > 0) == withChoices {
				s.write(d)
			}
		}
	}
	return s.out
}

// draft is storages that belong to one site.
type draft struct {
	storages []string
	declared *Site // the section that has some of them, or nil
}

type suggester struct {
	m       *Map
	surveys map[string]Survey
	drafts  map[string]*draft // by storage
	names   map[string]string // by storage, if a declaration or a reference gives the name of its database
	titles  []string          // the names of sites that are in use
	listed  []string          // the storages that were written as candidates
	placed  []string          // the storages that have a line in a new section
	out     Suggestion
}

func (s *suggester) has(d *draft, name string) bool {
	return name != "" && slices.ContainsFunc(d.storages, func(storage string) bool { return s.names[storage] == name })
}

// unresolved returns the names that a storage refers to, and that its draft lacks.
func (s *suggester) unresolved(from string) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(s.surveys[from].Samples)), func(name string) bool {
		return name == "" || s.has(s.drafts[from], name)
	})
}

// joinOne resolves one name that only one storage fits, and reports whether there was any.
func (s *suggester) joinOne() bool {
	for _, from := range s.m.storages {
		for _, name := range s.unresolved(from) {
			e, fitting := s.surveys[from].Samples.Evidence(name), s.candidates(from, name)
			if len(fitting) != 1 || !e.isMost(e.Found[fitting[0]]) {
				continue
			}
			s.names[fitting[0]] = name
			if d, other := s.drafts[from], s.drafts[fitting[0]]; d != other {
				if other.declared != nil {
					d, other = other, d
				}
				for _, storage := range other.storages {
					d.storages, s.drafts[storage] = append(d.storages, storage), d
				}
			}
			return true
		}
	}
	return false
}

// candidates returns the storages that fit a name about equally well, including those that could not be searched.
// A tenth of the references may dangle in the right one.
func (s *suggester) candidates(from, name string) []string {
	e, best := s.surveys[from].Samples.Evidence(name), 0
	all := s.m.others(from, func(storage string) bool { return s.canJoin(s.drafts[from], storage, name) })
	for _, storage := range all {
		best = max(best, e.Found[storage])
	}
	return slices.DeleteFunc(all, func(storage string) bool {
		possible := e.Objects - e.Missing[storage]
		return !e.isMost(possible) || 10*possible < 9*best
	})
}

// canJoin reports whether a storage can be the database name of d.
func (s *suggester) canJoin(d *draft, storage, name string) bool {
	other := s.drafts[storage]
	switch {
	case len(s.surveys[storage].Samples[name]) > 0: // a database does not refer to its own name
		return false
	case s.names[storage] != name && (s.names[storage] != "" || s.has(other, name)):
		return false
	case other == d:
		return true
	}
	sharesName := slices.ContainsFunc(other.storages, func(v string) bool { return s.has(d, s.names[v]) })
	return !sharesName && (d.declared == nil || other.declared == nil)
}

// choices returns the candidates for the names that d lacks. A database on another server has none.
func (s *suggester) choices(d *draft) map[string][]string {
	all := make(map[string][]string)
	for _, from := range d.storages {
		for _, name := range s.unresolved(from) {
			for _, storage := range s.candidates(from, name) {
				if !slices.Contains(all[name], storage) {
					all[name] = append(all[name], storage)
				}
			}
		}
	}
	return all
}

func (s *suggester) line(format string, args ...any) {
	s.out.Lines = append(s.out.Lines, fmt.Sprintf(format, args...))
}

// write adds the section of d, if it needs a new one. A candidate gets no line of its own, because the
// configuration would then reject its choice as a second declaration.
func (s *suggester) write(d *draft) {
	first, choices := d.storages[0], s.choices(d)
	candidates := slices.Concat(slices.Collect(maps.Values(choices))...)
	switch {
	case d.declared != nil && len(d.storages)+len(choices) == len(d.declared.Databases):
		return
	case d.declared != nil:
		s.line("# This replaces the section at %s.", d.declared.Line)
		s.line("<site %s>", d.declared.Name)
	case len(d.storages) == 1 && slices.Contains(s.listed, first):
		return
	case overlap(d.storages, s.listed) || overlap(candidates, s.placed):
		s.line("# The site of storage %s depends on the choices above. Make them, and run the check again.",
			strings.Join(d.storages, " and "))
		return
	case len(d.storages) == 1 && s.surveys[first].Unread:
		s.line("# The references of storage %s are unknown. Add it to the site that uses it, or give it a section of its own.", first)
		return
	default:
		s.line("<site %s>", claim(&s.titles, first))
	}
	s.writeMembers(d, candidates)
	for _, name := range slices.Sorted(maps.Keys(choices)) {
		for _, storage := range choices[name] {
			if other := s.drafts[storage]; other != d && other.declared != nil {
				s.line("  # To choose storage %s, merge this section into the one at %s.", storage, other.declared.Line)
			}
		}
		s.line("  database %s CHOOSE FROM %s", word(name), strings.Join(choices[name], ", "))
		s.listed, s.out.Ambiguous = append(s.listed, choices[name]...), true
	}
	s.line("</site>")
}

func overlap(a, b []string) bool {
	return slices.ContainsFunc(a, func(storage string) bool { return slices.Contains(b, storage) })
}

// writeMembers adds the lines of the storages that certainly belong to d.
func (s *suggester) writeMembers(d *draft, candidates []string) {
	var taken []string
	for _, storage := range d.storages {
		taken = append(append(taken, s.names[storage]), s.unresolved(storage)...)
	}
	for _, storage := range d.storages {
		if slices.Contains(candidates, storage) {
			s.line("  # Storage %s belongs to this site, so it is the likely choice below. Otherwise add a line for it.", storage)
			continue
		}
		name := s.names[storage]
		if name == "" {
			name = claim(&taken, append(s.possibleNames(storage), "main", storage)...)
			if len(d.storages)+len(candidates) > 1 {
				s.line("  # The name of the next database is a guess.")
			}
		}
		s.line("  database %s %s", word(name), word(storage))
		if d.declared == nil {
			s.placed = append(s.placed, storage)
		}
	}
}

// possibleNames returns the names for which a storage is a candidate.
func (s *suggester) possibleNames(storage string) (names []string) {
	for _, from := range s.m.storages {
		for _, name := range s.unresolved(from) {
			if slices.Contains(s.candidates(from, name), storage) {
				names = append(names, name)
			}
		}
	}
	return names
}

// claim returns the first of the wanted names that is not taken, or else a variant of the last, and adds it to taken.
func claim(taken *[]string, wanted ...string) string {
	name := wanted[0]
	for i := 1; slices.Contains(*taken, name); i++ {
		name = wanted[min(i, len(wanted)-1)]
		if i >= len(wanted) {
			name = fmt.Sprintf("%s-%d", name, i+1)
		}
	}
	*taken = append(*taken, name)
	return name
}

// word escapes a name for the configuration. If that cannot express it, the result does not load.
func word(name string) string {
	if strings.ContainsFunc(name, func(r rune) bool { return r == ' ' || r == unicode.ReplacementChar || !unicode.IsPrint(r) }) {
		return fmt.Sprintf("UNSUPPORTED NAME %q", name)
	}
	return strings.ReplaceAll(name, "$", "$$")
}
