package config

import (
	"fmt"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage/internal/inspect/sites"
	"github.com/zeoraid/raidstorage/storage"
)

// Site is a <site> section: the databases of one application, which may refer to each other.
type Site struct {
	Name      string
	Pos       Pos
	Databases []Database
}

// Database is a line of a [Site].
type Database struct {
	Name    string // as the application's clients call it
	Storage string // one of [Config.Storages]; it is in at most one site
	Pos     Pos
}

func (b *builder) site(n *node) Site {
	s := b.section(n)
	defer s.end()
	v := Site{Name: n.name, Pos: n.pos}
	if n.name == "" {
		s.fault(n.pos, "<site> needs a name, as in <site intranet>")
	}
	s.require("database")
	for _, e := range s.all("database") {
		if words := strings.Fields(e.value); len(words) == 2 {
			v.Databases = append(v.Databases, Database{Name: words[0], Storage: lower(words[1]), Pos: e.pos}) // as the names of sections
		} else if !e.bad {
			s.fault(e.pos, "database: %s is not two names; give the database's name in zope.conf, and then its storage", quote(e.value))
		}
	}
	return v
}

// siteFaults returns the mistakes in c.Sites that show without the data.
func (c *Config) siteFaults() (all []Fault) {
	add := func(pos Pos, hint, format string, args ...any) {
		all = append(all, Fault{Pos: pos, Message: fmt.Sprintf(format, args...), Hint: hint})
	}
	owners := make(map[string]int) // by storage
	for i, site := range c.Sites {
		if first := slices.IndexFunc(c.Sites, func(s Site) bool { return s.Name == site.Name }); first < i {
			add(site.Pos, "", "two sites are named %s, the first in line %d", quote(site.Name), c.Sites[first].Pos.Line)
		}
		for j, d := range site.Databases {
			first := slices.IndexFunc(site.Databases, func(other Database) bool { return other.Name == d.Name })
			switch line, isTaken := owners[d.Storage]; {
			case IndexOf(c.Storages, d.Storage) < 0:
				add(d.Pos, "the second word must be one of: "+strings.Join(c.StorageNames(), ", "), "database: there is no storage %s", quote(d.Storage))
			case first < j:
				add(d.Pos, "", "database: the site has two databases named %s, the first in line %d",
					quote(d.Name), site.Databases[first].Pos.Line)
			case isTaken:
				hint := ""
				if !slices.ContainsFunc(site.Databases[:j], func(other Database) bool { return other.Storage == d.Storage }) {
					hint = "if several sites really share it, declare none of them"
				}
				add(d.Pos, hint, "database: storage %s is already declared in line %d", quote(d.Storage), line)
			default:
				owners[d.Storage] = d.Pos.Line
			}
		}
	}
	return all
}

// CheckSites rejects sites that [Load] would not produce.
func (c *Config) CheckSites() error {
	if all := c.siteFaults(); len(all) > 0 {
		return &storage.InvalidError{Op: "configuration", Reason: all[0].String()}
	}
	return nil
}

// StorageNames returns the names of the served storages.
func (c *Config) StorageNames() (names []string) {
	for _, v := range c.Storages {
		names = append(names, v.Name)
	}
	return names
}

// SiteMap returns the resolver of cross-database references.
func (c *Config) SiteMap() *sites.Map {
	line := func(p Pos) string { return sites.Line(p.File, p.Line) }
	var all []sites.Site
	for _, v := range c.Sites {
		site := sites.Site{Name: v.Name, Line: line(v.Pos)}
		for _, d := range v.Databases {
			site.Databases = append(site.Databases, sites.Database{Name: d.Name, Storage: d.Storage, Line: line(d.Pos)})
		}
		all = append(all, site)
	}
	return sites.New(c.StorageNames(), all)
}

// siteChanges describes the differences between two lists of sites. Their order and positions do not count.
func siteChanges(from, to []Site) (changes []string) {
	before, after := siteLines(from), siteLines(to)
	for _, line := range before {
		if !slices.Contains(after, line) {
			changes = append(changes, "remove "+line)
		}
	}
	for _, line := range after {
		if !slices.Contains(before, line) {
			changes = append(changes, "add "+line)
		}
	}
	return changes
}

func siteLines(all []Site) (lines []string) {
	for _, site := range all {
		if len(site.Databases) == 0 { // only a program can make one
			lines = append(lines, "the empty site "+site.Name)
		}
		for _, d := range site.Databases {
			lines = append(lines, fmt.Sprintf("the declaration of storage %s as database %s of site %s", d.Storage, d.Name, site.Name))
		}
	}
	return lines
}
