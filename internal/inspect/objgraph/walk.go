package objgraph

import (
	"context"
	"errors"
	"slices"

	"github.com/zeoraid/raidstorage/storage"
)

// MaxListed is the maximum length of [References.Listed].
const MaxListed = 100

// Dangling is a reference from a reachable object to an object that does not exist.
type Dangling struct {
	OID       storage.OID // the missing object
	From      storage.OID
	FromClass string
	Database  string // the name in a cross-database reference
}

// References describes the defects that a [Walk] has found.
type References struct {
	Dangling int64      // pairs of a referring and a missing object
	Listed   []Dangling // those nearest to the root
	// Unreadable counts the reachable objects whose references cannot be parsed.
	Unreadable      int64
	FirstUnreadable storage.OID
	// Unresolved counts the cross-database references whose object no other storage has, and whose
	// database is neither declared nor the name of a storage. They dangle unless that database is on another server.
	Unresolved       int64
	ListedUnresolved []Dangling
}

// Loader returns the record of an object. It returns a [*storage.NotFoundError] if there is none.
type Loader func(context.Context, storage.OID) ([]byte, error)

// LoaderAt returns a Loader for the state of s after transaction through.
func LoaderAt(s storage.Storage, through storage.TID) Loader {
	return func(ctx context.Context, oid storage.OID) ([]byte, error) {
		rev, err := s.LoadBefore(ctx, oid, through+1)
		return rev.Data, err
	}
}

// Walk is a breadth-first search. The graph must not change during it, except through the Loader.
type Walk struct {
	References
	// Avoid, if not nil, selects classes. A path then has as few of their objects as possible, and need not be a shortest one.
	Avoid func(class string) bool

	g      *Graph
	load   Loader
	parent []ID // for a reached object, the ID plus 1 of its referrer, or of itself if it is a start
	queue  []ID
}

// Walk returns a search that has reached nothing yet. If load is not nil, it supplies the objects
// that were never set, and the graph may be incomplete or empty.
func (g *Graph) Walk(load Loader) *Walk {
	return &Walk{g: g, load: load, parent: make([]ID, len(g.nodes))}
}

// Reached reports whether the search has reached an object. An object that does not exist is never
// reached.
func (w *Walk) Reached(id ID) bool { return w.parent[id] != 0 }

// From reaches start, if it exists, and everything that it refers to directly or indirectly.
func (w *Walk) From(ctx context.Context, start storage.OID) error {
	return w.search(ctx, start, func(ID, storage.OID) bool { return false })
}

// Find returns a shortest path from the root object to target, which need not exist. The path
// includes both, and is nil if no reachable object refers to target. The Walk must be new.
func (w *Walk) Find(ctx context.Context, target storage.OID) ([]storage.OID, error) {
	var path []storage.OID
	err := w.FindAll(ctx, []storage.OID{target}, func(found []storage.OID) { path = found })
	return path, err
}

// FindFrom continues a [Walk.Find] that has found nothing. It returns a path from start to target, or nil.
func (w *Walk) FindFrom(ctx context.Context, start, target storage.OID) (path []storage.OID, err error) {
	if start == target {
		return []storage.OID{target}, nil
	}
	err = w.search(ctx, start, func(from ID, oid storage.OID) bool {
		if oid == target {
			path = append(w.Path(from), oid)
		}
		return path != nil
	})
	return path, err
}

// FindAll is like [Walk.Find] for several targets, in one search. It calls found with each path as soon
// as that is known.
func (w *Walk) FindAll(ctx context.Context, targets []storage.OID, found func(path []storage.OID)) error {
	left := make(map[storage.OID]bool)
	for _, oid := range targets {
		left[oid] = true
	}
	if left[0] {
		found([]storage.OID{0})
		delete(left, 0)
	}
	if len(left) == 0 {
		return nil
	}
	return w.search(ctx, 0, func(from ID, oid storage.OID) bool {
		if left[oid] {
			found(append(w.Path(from), oid))
			delete(left, oid)
		}
		return len(left) == 0
	})
}

// Path returns the objects through which the search has reached id, from its start to id itself.
func (w *Walk) Path(id ID) []storage.OID {
	path := []storage.OID{w.g.OID(id)}
	for w.parent[id]-1 != id {
		id = w.parent[id] - 1
		path = append(path, w.g.OID(id))
	}
	slices.Reverse(path)
	return path
}

// Resolve returns the ID of oid, after loading the object if necessary, and reports whether it
// exists.
func (w *Walk) Resolve(ctx context.Context, oid storage.OID) (id ID, exists bool, err error) {
	id, known := w.g.Lookup(oid)
	if known || w.load == nil {
		return id, known && w.g.Exists(id), nil
	}
	data, err := w.load(ctx, oid)
	if _, missing := errors.AsType[*storage.NotFoundError](err); missing {
		data = nil
	} else if err != nil {
		return 0, false, err
	}
	w.parent = append(w.parent, 0)
	return w.g.Set(oid, data), data != nil, nil
}

// search follows references until stop returns true for one.
func (w *Walk) search(ctx context.Context, start storage.OID, stop func(from ID, to storage.OID) bool) error {
	id, exists, err := w.Resolve(ctx, start)
	if !exists || w.Reached(id) {
		return err
	}
	w.parent[id], w.queue = id+1, append(w.queue[:0], id)
	var missing []storage.OID
	var avoided []ID // they wait until nothing else is left
	for i := 0; i < len(w.queue)+len(avoided); i++ {
		if i == len(w.queue) {
			w.queue, avoided = append(w.queue, avoided...), avoided[:0]
		}
		if i%1024 == 0 && ctx.Err() != nil {
			return ctx.Err()
		}
		from := w.queue[i]
		if w.g.nodes[from].state == pending {
			w.g.parsePending()
		}
		missing = missing[:0]
		for oid := range w.g.references(from) {
			if stop(from, oid) {
				return nil
			}
			switch id, exists, err := w.Resolve(ctx, oid); {
			case err != nil:
				return err
			case !exists:
				missing = append(missing, oid)
			case w.Reached(id):
			case w.Avoid != nil && w.Avoid(w.g.ClassName(w.g.Class(id))):
				w.parent[id], avoided = from+1, append(avoided, id)
			default:
				w.parent[id], w.queue = from+1, append(w.queue, id)
			}
		}
		n := w.g.nodes[from]
		w.add(n.oid, n.state == unreadable, missing, func() string { return w.g.ClassName(n.class) })
	}
	return nil
}

// add records the defects of one reachable object. It may reorder missing.
func (r *References) add(from storage.OID, unreadable bool, missing []storage.OID, class func() string) {
	if unreadable {
		if r.Unreadable++; r.Unreadable == 1 {
			r.FirstUnreadable = from
		}
	}
	slices.Sort(missing)
	name := ""
	for _, oid := range slices.Compact(missing) {
		r.Dangling++
		if len(r.Listed) < MaxListed {
			if name == "" {
				name = class()
			}
			r.Listed = append(r.Listed, Dangling{OID: oid, From: from, FromClass: name})
		}
	}
}
