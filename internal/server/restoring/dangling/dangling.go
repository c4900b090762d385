// Package dangling finds the references between databases that a change of their histories would break.
//
// A reference breaks if its target is given up, or if it returns without its target. Both concern only the
// transactions since the histories have parted, so the search reads no others. A reference that dangles
// already does not count. Package sites decides which databases a reference can mean.
//
// Its tests run the command, in cmd/zeoraid/restore_references_test.go.
package dangling

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/inspect/sites"
	"github.com/zeoraid/raidstorage/internal/replica/packtime"
	"github.com/zeoraid/raidstorage/internal/server/restoring/examine"
	"github.com/zeoraid/raidstorage/storage"
)

// maxSkew exceeds the time by which the tids of two databases differ at one moment, after several restarts.
const maxSkew = 5 * time.Minute

// glanceTimeout bounds the search for references between two sites, which only a wrong declaration can have.
const glanceTimeout = 5 * time.Second

// Database is one storage of a server. Without any history, it is known to be empty.
type Database struct {
	Name string
	// Old is the history that clients have seen, or zero if it is lost. New replaces it, and may be the same.
	Old, New History
	// Trusted means that the references in New are known to be intact, and need not be read.
	Trusted bool
	// Live means that clients keep committing to it, so that it may have objects that New lacks.
	Live bool
	// Reverted is the history that a return to a disk image has undone, or zero. Old has used its oids again.
	// Returns means that New is that history.
	Reverted History
	Returns  bool
}

// Break describes the first transaction of a database that has a broken reference.
type Break struct {
	From, To string // the names of the storages
	Name     string // by which From refers to To
	TID      storage.TID
	OID      storage.OID // in To
	Certain  bool        // otherwise Name may mean another storage
}

// String describes b for an operator.
func (b Break) String() string {
	if !b.Certain {
		return fmt.Sprintf("transaction %v of storage %s refers to the database %q, and so possibly to object %v of storage %s",
			b.TID, b.From, b.Name, b.OID, b.To)
	}
	return fmt.Sprintf("transaction %v of storage %s refers to object %v of storage %s", b.TID, b.From, b.OID, b.To)
}

// change is a Database during a search.
type change struct {
	Database
	fork storage.TID // the last transaction that Old and New share, or the end of New if Old is lost
}

// Report describes the broken references that remain in the last state of the new histories.
type Report struct {
	// Break is a reference that dangles whichever storage it means, or nil. A certain one takes precedence.
	Break *Break
	// Ambiguous references dangle only if they mean the storage To. Another candidate has, or may have, their objects.
	Ambiguous []Break
	// Mistakes name the lines of the configuration that the references contradict.
	Mistakes []string
	// Err is the first reason why the search was incomplete.
	Err error

	sites   *sites.Map
	weighed map[[2]string]sites.Target // by storage and name
}

// Resolve is like [sites.Map.Resolve], but considers the references that were read.
func (r *Report) Resolve(from, name string) sites.Target {
	if t, ok := r.weighed[[2]string{from, name}]; ok {
		return t
	}
	return r.sites.Resolve(from, name)
}

type search struct {
	Report
	all []*change
}

// Find searches the databases. A storage of the map that is not among them may have any object.
func Find(ctx context.Context, declared *sites.Map, databases []Database) *Report {
	s := &search{Report: Report{sites: declared, weighed: make(map[[2]string]sites.Target)}}
	for _, d := range databases {
		c := &change{Database: d, fork: d.New.End}
		if !c.isLost() && d.Old != d.New {
			c.fork = d.Old.lastShared(ctx, d.New)
		}
		s.all = append(s.all, c)
	}
	referrers := filter(s.all, func(c *change) bool { return !c.Trusted })
	for _, c := range referrers {
		s.Err = cmp.Or(s.Err, s.check(ctx, c, true))
	}
	glance, cancel := context.WithTimeout(ctx, glanceTimeout)
	defer cancel()
	for _, c := range referrers {
		if !c.New.isArchived() {
			_ = s.check(glance, c, false) // a damaged or slow storage must not affect another site
		}
	}
	s.Err = cmp.Or(s.Err, ctx.Err())
	return &s.Report
}

func (c *change) isLost() bool { return c.Old.Log == nil && c.New.Log != nil }

// lossBegins returns a tid up to which no other database can refer to an object that c gives up.
func (c *change) lossBegins(ctx context.Context) storage.TID {
	if !c.isLost() && c.fork == c.Old.End {
		return storage.MaxTID
	}
	next, _, _ := examine.FirstFrom(ctx, c.Old.Log, c.fork+1, c.Old.End) // without it, more is read
	first := max(next, c.fork)
	if first == 0 || packtime.Ahead(first, time.Now()) { // it does not show the moment
		return 0
	}
	return storage.TIDFromTime(first.Time().Add(-maxSkew))
}

// check reads the references of c that the changes in its own site can break, or else those in the other sites.
func (s *search) check(ctx context.Context, c *change, ownSite bool) error {
	since := storage.MaxTID
	if ownSite {
		since = c.fork
	}
	others := filter(s.all, func(other *change) bool { return other != c })
	for _, other := range others {
		if s.sites.Related(c.Name, other.Name) == ownSite {
			since = min(since, other.lossBegins(ctx))
		}
	}
	byName, err := c.New.references(ctx, since)
	if err != nil {
		return fmt.Errorf("storage %s: %w", c.Name, err)
	}
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		var targets []*target
		for _, other := range others {
			targets = append(targets, &target{
				change: other,
				from:   c,
				refs:   byName[name],
				had:    map[storage.OID]object{},
				keeps:  map[storage.OID]object{},
			})
		}
		meant := s.resolve(ctx, c.Name, name, byName[name], targets)
		targets = filter(targets, func(t *target) bool { return meant.Includes(t.Name) })
		changesElsewhere := func(t *target) bool { return t.Old != t.New && !s.sites.Related(c.Name, t.Name) }
		if !ownSite && !slices.ContainsFunc(targets, changesElsewhere) {
			continue
		}
		s.weighed[[2]string{c.Name, name}] = meant
		if meant.Mistake() != "" {
			s.Mistakes = append(s.Mistakes, meant.Mistake())
		}
		for _, t := range targets {
			s.judge(ctx, t, meant, targets)
			err = cmp.Or(err, t.err)
		}
	}
	return err
}

// judge reports what breaks if the references lead to t, which is one of the candidates.
func (s *search) judge(ctx context.Context, t *target, meant sites.Target, candidates []*target) {
	broken := t.broken(ctx)
	if broken == nil {
		return
	}
	describe := func(r *reference) *Break {
		return &Break{From: t.from.Name, To: t.Name, Name: r.database, TID: r.first, OID: r.to, Certain: meant.Certain}
	}
	b := describe(broken[0])
	if meant.Certain {
		if known := s.Break; known == nil || !known.Certain || known.From == b.From && b.TID < known.TID {
			s.Break = b
		}
	} else if r := t.orphan(ctx, broken, candidates); r != nil && len(candidates) == len(meant.Storages) {
		s.Break = cmp.Or(s.Break, describe(r))
	} else {
		s.Ambiguous = append(s.Ambiguous, *b)
	}
}
