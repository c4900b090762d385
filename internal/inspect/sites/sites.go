// Package sites resolves cross-database references (rules K13 and K20).
//
// A reference holds the name that clients use for a database, which the server learns only from the <site>
// sections of its configuration. Packs, verifications, restores and rewinds all ask a [Map] which storages a
// reference can mean, and whether that is certain. An uncertain answer may keep data and cause a warning. It
// never justifies refusing or discarding a commit.
//
// The package does no I/O. Its callers collect the [Evidence] that can contradict a declaration.
package sites

import (
	"fmt"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage/internal/text/plaintext"
)

// DeclareHint advises an operator whose server has uncertain references.
const DeclareHint = `declare the databases of every site in a <site> section; "zeoraid check" suggests the sections`

// Site is the databases of one application.
type Site struct {
	Name      string
	Line      string // where it is declared; see [Line]
	Databases []Database
}

// Database gives the storage behind a name that the clients of a site use.
type Database struct {
	Name, Storage string
	Line          string
}

// Line identifies a line of the configuration.
func Line(file string, number int) string { return fmt.Sprintf("%s:%d", file, number) }

// Map holds the storages of a server and their sites. It is immutable.
type Map struct {
	storages []string         // ascending
	sites    map[string]*Site // by storage
}

// New returns the map of a server. No storage may be in two sites.
func New(storages []string, declared []Site) *Map {
	m := &Map{storages: slices.Sorted(slices.Values(storages)), sites: make(map[string]*Site)}
	for _, site := range declared {
		for _, d := range site.Databases {
			m.sites[d.Storage] = &site
		}
	}
	return m
}

// Declared reports whether a storage is in a site.
func (m *Map) Declared(storage string) bool { return m.sites[storage] != nil }

// SiteOf returns the name of the site of a storage, or "" if it is in none.
func (m *Map) SiteOf(storage string) string {
	if site := m.sites[storage]; site != nil {
		return site.Name
	}
	return ""
}

// Together reports whether one transaction may write to both storages. The storages outside all sites count as
// one site.
func (m *Map) Together(a, b string) bool { return m.sites[a] == m.sites[b] }

// HasOtherSite reports whether a storage may belong to another site than all the given ones. Storages outside all
// sites may be unrelated.
func (m *Map) HasOtherSite(storages []string) bool {
	return slices.ContainsFunc(m.storages, func(other string) bool {
		return !slices.ContainsFunc(storages, func(s string) bool { return s == other || m.Declared(s) && m.Together(s, other) })
	})
}

// Groups partitions storages into those that are [Map.Together], and keeps their order.
func (m *Map) Groups(storages []string) (groups [][]string) {
	for _, s := range storages {
		if i := slices.IndexFunc(groups, func(g []string) bool { return m.Together(g[0], s) }); i >= 0 {
			groups[i] = append(groups[i], s)
		} else {
			groups = append(groups, []string{s})
		}
	}
	return groups
}

// Related reports whether two different storages may refer to each other, unless the data contradicts their
// declarations. A storage outside all sites may have been forgotten in any of them.
func (m *Map) Related(a, b string) bool {
	return a != b && (m.Together(a, b) || !m.Declared(a) || !m.Declared(b))
}

// Target is what the references of one storage to one name can mean.
type Target struct {
	Storages     []string // ascending; empty if the database can only be on another server
	Certain      bool     // Storages is exactly the one that they mean
	isUndeclared bool     // the site lacks the name, and the data does not place it on this server
	// Cause, if not empty, says how the data contradicts the configuration at Line.
	Line, Cause string
}

// Mistake returns the contradicted line with the cause, or "".
func (t Target) Mistake() string {
	if t.Cause == "" {
		return ""
	}
	return t.Line + ": " + t.Cause
}

// IsElsewhere reports whether the database is on another server, or no longer exists.
func (t Target) IsElsewhere() bool { return len(t.Storages) == 0 || t.isUndeclared }

// Includes reports whether the references may mean a storage.
func (t Target) Includes(storage string) bool { return slices.Contains(t.Storages, storage) }

// Evidence describes a sample of the objects that one storage refers to under one name. An object that could not
// be looked up in a storage counts as neither found nor missing there.
type Evidence struct {
	Objects        int
	Found, Missing map[string]int // by storage
	Unlike         map[string]int // those of Missing whose oid the storage uses for another class
}

// mayHold reports whether a storage fits better than by chance. The right one may have lost most of the objects, but
// does not give their oids to others.
func (e Evidence) mayHold(storage string) bool {
	return e.Found[storage] > 0 && e.Found[storage] >= e.Unlike[storage]
}

func (e Evidence) isMost(objects int) bool { return 2*objects > e.Objects }

func (e Evidence) lacksMost(storage string) bool { return e.Missing[storage] > e.Found[storage] }

// Resolve returns the target of the references of storage from to the database name, by the configuration alone.
func (m *Map) Resolve(from, name string) Target { return m.Weigh(from, name, Evidence{}) }

// Weigh is like [Map.Resolve], but does not trust a declaration that e contradicts. Evidence only ever adds
// storages to a target, because unrelated databases have equal oids and classes.
func (m *Map) Weigh(from, name string, e Evidence) Target {
	site := m.sites[from]
	if site == nil {
		return Target{Storages: m.others(from, func(string) bool { return true }), Certain: len(m.storages) == 2}
	}
	subject := fmt.Sprintf("storage %s refers to the database %q", plaintext.Line(from), name)
	holders := m.others(from, func(s string) bool { return e.isMost(e.Found[s]) })
	i := slices.IndexFunc(site.Databases, func(d Database) bool { return d.Name == name })
	if i >= 0 && site.Databases[i].Storage != from {
		d := site.Databases[i]
		t := m.weighDeclared(from, d.Storage, e)
		if e.lacksMost(d.Storage) && len(holders) > 0 {
			t.Line, t.Cause = d.Line, fmt.Sprintf("%s, whose objects are not in storage %s, but in %s",
				subject, plaintext.Line(d.Storage), anyOf(holders))
		}
		return t
	}
	t := Target{Storages: m.others(from, func(s string) bool { return m.Related(from, s) || e.mayHold(s) })}
	nearMiss := slices.IndexFunc(site.Databases, func(d Database) bool {
		return d.Storage != from && strings.EqualFold(strings.Trim(d.Name, `"'`), name)
	})
	switch {
	case i >= 0: // ZODB writes no name into a reference within one database
		t.Line, t.Cause = site.Databases[i].Line, fmt.Sprintf("%s, so that cannot be its own name", subject)
	case nearMiss >= 0:
		d := site.Databases[nearMiss]
		t.Line, t.Cause = d.Line, fmt.Sprintf("%s, but this line has %s; names are case-sensitive and take no quotes, so write: database %s %s",
			subject, plaintext.Line(d.Name), word(name), word(d.Storage))
	case len(holders) == 0:
		t.isUndeclared = true
	default:
		t.Line, t.Cause = site.Line, fmt.Sprintf("%s, which <site %s> lacks; its objects are in %s",
			subject, plaintext.Line(site.Name), anyOf(holders))
	}
	return t
}

// weighDeclared adds the storages that fit the references better than the declared one. That of another site must
// fit far better, or a few old dangling references would tie two sites together.
func (m *Map) weighDeclared(from, declared string, e Evidence) Target {
	storages := m.others(from, func(s string) bool {
		fitsBetter := e.Found[s] > e.Objects-e.Missing[declared]
		fitsFarBetter := e.lacksMost(declared) && e.isMost(e.Found[s])
		return s == declared || fitsFarBetter || fitsBetter && m.Related(from, s)
	})
	return Target{Storages: storages, Certain: len(storages) == 1}
}

// IsLocal reports whether the database name of storage from appears to be on this server. It only chooses how a
// reference is reported whose object none of the possible storages has.
func (m *Map) IsLocal(from, name string) bool {
	t := m.Resolve(from, name)
	return t.Certain && m.Declared(from) || t.Includes(name)
}

func (m *Map) others(from string, keep func(string) bool) []string {
	return slices.DeleteFunc(slices.Clone(m.storages), func(s string) bool { return s == from || !keep(s) })
}

func anyOf(storages []string) string {
	return "storage " + plaintext.Line(strings.Join(storages, " or "))
}
