package objgraph

import (
	"cmp"
	"context"
	"slices"

	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/internal/inspect/sites"
	"github.com/zeoraid/raidstorage/storage"
)

// Others is the other storages of a database's server.
type Others interface {
	// IsLocal reports whether a name in the database's references appears to mean one of them.
	IsLocal(database string) bool
	// Has reports whether one that the name can mean has the object now. It fails if none has, and one cannot be read.
	Has(ctx context.Context, database string, oid storage.OID, pace Pace) (bool, error)
	// AwaitVotes waits until the transactions that have voted in them are aborted or visible.
	AwaitVotes(ctx context.Context) error
	// StillRefers reports whether the current revision of the database's own object from refers to an
	// object to of another database.
	StillRefers(ctx context.Context, from, to storage.OID) (bool, error)
	// Entries returns the result of [FindEntries] for the server. With an error, the result is incomplete.
	Entries(ctx context.Context, want func(storage.OID) bool, pace Pace) ([]Entry, error)
}

// Pace accounts for bytes that were read, and waits as long as a rate limit requires.
type Pace func(ctx context.Context, bytes int64) error

// Entry is a reference from a reachable object of another storage, which may lead into the database.
type Entry struct {
	Storage  string
	From, To storage.OID
	Database string // the name in the reference
	Certain  bool   // it can mean no other storage
}

// foreignRef is a strong cross-database reference.
type foreignRef struct {
	database string
	oid      storage.OID
}

// maxDatabases bounds the distinct names, because each reference can have another one.
const maxDatabases = 32

// otherDatabases stands for the names beyond maxDatabases, and for an empty one.
const otherDatabases = "(unknown)"

// foreignLinks holds the cross-database references of the objects that have any. A nil *foreignLinks
// ignores them.
type foreignLinks struct {
	names []string
	links []*Links // for each name
	lists [][]storage.OID
}

// set replaces the references of oid with those of the record that s has just read. s may be nil.
func (f *foreignLinks) set(oid storage.OID, s *pickleref.Scanner) {
	if f == nil {
		return
	}
	if s != nil {
		for i, to := range s.Foreign() {
			n := f.number(s.ForeignDatabase(i))
			f.lists[n] = append(f.lists[n], to)
		}
	}
	for n, l := range f.links {
		if len(f.lists[n]) > 0 || l.Has(oid) {
			l.SetReferences(oid, f.lists[n])
			f.lists[n] = f.lists[n][:0]
		}
	}
}

func (f *foreignLinks) number(name string) int {
	if name == "" || len(f.names) >= maxDatabases && !slices.Contains(f.names, name) {
		name = otherDatabases
	}
	if n := slices.Index(f.names, name); n >= 0 {
		return n
	}
	f.names, f.links, f.lists = append(f.names, name), append(f.links, NewLinks()), append(f.lists, nil)
	return len(f.names) - 1
}

// of returns the references of oid, without duplicates.
func (f *foreignLinks) of(oid storage.OID) (refs []foreignRef) {
	for n, l := range f.links {
		oids := l.ReferencesOf(nil, oid)
		slices.Sort(oids)
		for _, to := range slices.Compact(oids) {
			refs = append(refs, foreignRef{f.names[n], to})
		}
	}
	return refs
}

// NewLinksAcross returns links that also hold cross-database references.
func NewLinksAcross() *Links {
	l := NewLinks()
	l.foreign = new(foreignLinks)
	return l
}

// SearchAcross is like [Links.Search], for links from [NewLinksAcross] or [Graph.Links]. It also checks the
// references into other databases, and the objects that are reachable only through them. If others fail,
// the result still covers all references between the objects that the root reaches.
func (l *Links) SearchAcross(ctx context.Context, load Loader, others Others, pace Pace) (References, error) {
	a := &across{l: l, load: load, others: others, pace: pace, exists: make(map[foreignRef]bool)}
	complete := l.Len() > 0 // otherwise the objects are only known as they are loaded
	checkMissing := func(from storage.OID, missing []storage.OID) { a.check(ctx, from, missing) }
	if err := l.reach(ctx, []storage.OID{0}, load, checkMissing); err != nil {
		return a.found, err
	}
	if complete { // reading the other logs would be of no use for most databases
		if defect, err := a.anyUnreachedDefect(ctx); !defect || err != nil {
			return a.found, cmp.Or(err, a.failed)
		}
	}
	entries, incomplete := others.Entries(ctx, func(oid storage.OID) bool { return !l.reached(oid) && (!complete || l.Has(oid)) }, pace)
	roots := make([]storage.OID, len(entries))
	for i, e := range entries {
		roots[i] = e.To
	}
	err := l.reach(ctx, roots, load, func(from storage.OID, missing []storage.OID) { a.check(ctx, from, missing) })
	return a.found, cmp.Or(err, a.failed, incomplete)
}

// maxRemembered bounds across.exists. Most cross-database references lead to a few objects.
const maxRemembered = 1 << 18

// across is the state of one call of SearchAcross.
type across struct {
	l      *Links
	load   Loader
	others Others
	pace   Pace

	found   References
	exists  map[foreignRef]bool // in the other storages
	awaited bool                // their votes
	failed  error               // they are not queried again
}

// check records the defects of a reachable object.
func (a *across) check(ctx context.Context, from storage.OID, missing []storage.OID) {
	class := func() string { return classOf(ctx, from, a.load) }
	a.found.add(from, a.l.unreadable(from), missing, class)
	for _, ref := range a.l.foreign.of(from) {
		if !a.lacks(ctx, ref) {
			continue
		}
		count, listed := &a.found.Unresolved, &a.found.ListedUnresolved
		if a.others.IsLocal(ref.database) {
			count, listed = &a.found.Dangling, &a.found.Listed
		}
		if len(*listed) < MaxListed {
			// The target may have been removed together with the reference, as by an undo.
			var still bool
			if still, a.failed = a.others.StillRefers(ctx, from, ref.oid); !still {
				continue
			}
			*listed = append(*listed, Dangling{OID: ref.oid, From: from, FromClass: class(), Database: ref.database})
		}
		*count++
	}
}

// lacks reports whether it is certain that no storage that ref can mean has its object.
func (a *across) lacks(ctx context.Context, ref foreignRef) bool {
	if a.failed != nil {
		return false
	}
	exists, known := a.exists[ref]
	if known {
		return !exists
	}
	exists, a.failed = a.others.Has(ctx, ref.database, ref.oid, a.pace)
	if !exists && a.failed == nil && !a.awaited {
		// A transaction finishes in one database after the other, but has voted in all before.
		a.awaited, a.failed = true, a.others.AwaitVotes(ctx)
		return a.lacks(ctx, ref)
	}
	if len(a.exists) >= maxRemembered {
		clear(a.exists)
	}
	a.exists[ref] = exists
	return !exists && a.failed == nil
}

// anyUnreachedDefect reports whether an object that the root does not reach refers to a missing one.
func (a *across) anyUnreachedDefect(ctx context.Context) (bool, error) {
	var unreached, refs []storage.OID // loading an object must wait for the end of the iteration
	for oid := range a.l.Objects() {
		if !a.l.reached(oid) {
			unreached = append(unreached, oid)
		}
	}
	for _, oid := range unreached {
		link, err := a.l.resolve(ctx, oid, a.load)
		if err := cmp.Or(err, ctx.Err()); err != nil {
			return false, err
		}
		refs = a.l.references(refs[:0], oid, link)
		for _, to := range refs {
			if link, err := a.l.resolve(ctx, to, a.load); err != nil || link&linkKindMask == linkAbsent {
				return err == nil, err
			}
		}
		if slices.ContainsFunc(a.l.foreign.of(oid), func(r foreignRef) bool { return a.lacks(ctx, r) }) {
			return true, nil
		}
	}
	return false, nil
}

// Database is a storage with the confirmed [NewLinksAcross] of all its objects.
type Database struct {
	Name    string
	Links   *Links
	Resolve func(name string) sites.Target // for its references
}

// FindEntries follows the references from the roots of all databases. It returns those that lead from the
// others to an oid for which want is true, one for each oid, storage and name. As in a pack, a
// cross-database reference counts for its oid in all databases that it can mean.
func FindEntries(ctx context.Context, own Database, others []Database, want func(storage.OID) bool) (entries []Entry, err error) {
	all, seen := append([]Database{own}, others...), make(map[Entry]bool)
	roots := make([][]storage.OID, len(all))
	for i := range roots {
		roots[i] = []storage.OID{0}
	}
	absent := func(context.Context, storage.OID) ([]byte, error) { return nil, nil }
	for {
		i := slices.IndexFunc(roots, func(r []storage.OID) bool { return len(r) > 0 })
		if i < 0 {
			return entries, nil
		}
		db, start := all[i], roots[i]
		roots[i] = nil
		err := db.Links.reach(ctx, start, absent, func(from storage.OID, _ []storage.OID) {
			for _, ref := range db.Links.foreign.of(from) {
				target := db.Resolve(ref.database)
				for j, to := range all {
					if target.Includes(to.Name) && to.Links.Has(ref.oid) && !to.Links.reached(ref.oid) {
						roots[j] = append(roots[j], ref.oid)
					}
				}
				e := Entry{Storage: db.Name, To: ref.oid, Database: ref.database, Certain: target.Certain}
				if target.Includes(own.Name) && !seen[e] && want(e.To) {
					seen[e] = true
					e.From = from
					entries = append(entries, e)
				}
			}
		})
		if err != nil {
			return entries, err
		}
	}
}
