// Package siblings finds the garbage of one storage that the other storages of its server, its siblings,
// still refer to (rules K13 to K18).
//
// Each storage has a floor, before which no client can view it or undo: the pack time for the storage that
// is being packed, and the time of its last pack for a sibling. Its candidates are the objects that it
// does not reach itself as of its floor. A [Search] reads the logs, and follows the references that lead to
// candidates. Those that it does not reach are garbage in every database, at every retained time.
//
// A search takes no lock, and delays no commit. votes.go has what it waits for, and trace.go how it reads.
package siblings

import (
	"context"
	"maps"
	"slices"
	"sync/atomic"

	"github.com/zeoraid/raidstorage/internal/mirror/sites"
	"github.com/zeoraid/raidstorage/storage"
)

// UnreadableHint advises an operator about [Search.Unreadable].
const UnreadableHint = "its records are encrypted, damaged or not pickles; if it does not refer to this mirror, set pack-gc true on this mirror's backends"

// Set is the storages of one server. It is safe for concurrent use.
type Set struct {
	current  atomic.Pointer[roster]
	declared atomic.Pointer[sites.Map]
}

// Declare replaces the sites of the server.
func (s *Set) Declare(m *sites.Map) { s.declared.Store(m) }

// Sites returns the current sites of the server.
func (s *Set) Sites() *sites.Map { return s.declared.Load() }

// Sites is like [Set.Sites].
func (s *Siblings) Sites() *sites.Map { return s.set.Sites() }

// roster is the storages of a [Set] until one of them is reopened.
type roster struct {
	opened  chan struct{} // closed when members is complete
	members []*member     // by name
}

// member is a storage of a [Set].
type member struct {
	name    string
	storage storage.Storage
	// unrelated is a tid up to which the log has no cross-database reference, and no unreadable record.
	// No pack changes that, so unrelated databases are read once.
	unrelated atomic.Uint64
}

// NewSet returns a set whose storages are being opened. Searches wait for [Set.Opened], because a
// mirror repeats an interrupted pack as soon as it is open itself.
func NewSet() *Set {
	s := new(Set)
	s.Reopening()
	return s
}

// Reopening makes new searches wait for the next [Set.Opened]. A search that has begun with a storage that is
// now closed fails.
func (s *Set) Reopening() { s.current.Store(&roster{opened: make(chan struct{})}) }

// Opened supplies all storages, once after [NewSet] and after each [Set.Reopening].
func (s *Set) Opened(storages map[string]storage.Storage) {
	r := s.current.Load()
	for _, name := range slices.Sorted(maps.Keys(storages)) {
		r.members = append(r.members, &member{name: name, storage: storages[name]})
	}
	close(r.opened)
}

// Of returns the siblings of the named storage.
func (s *Set) Of(name string) *Siblings { return &Siblings{set: s, name: name} }

// Siblings is a [Set] as one of its storages sees it. Its methods are safe for concurrent use.
type Siblings struct {
	set            *Set
	name           string
	skipUnreadable atomic.Bool
	complete       atomic.Bool
}

// members returns the storage itself, followed by its siblings.
func (s *Siblings) members(ctx context.Context) ([]*member, error) {
	r := s.set.current.Load()
	select {
	case <-r.opened:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	all := r.members
	own := slices.IndexFunc(all, func(m *member) bool { return m.name == s.name })
	return slices.Concat(all[own:own+1], all[:own], all[own+1:]), nil
}

// SkipUnreadable sets whether searches assume that the unreadable records of siblings refer to nothing.
// s may be nil.
func (s *Siblings) SkipUnreadable(skip bool) {
	if s != nil {
		s.skipUnreadable.Store(skip)
	}
}

// SetComplete records whether the last pack has removed all garbage of the storage. s may be nil.
func (s *Siblings) SetComplete(complete bool) {
	if s != nil {
		s.complete.Store(complete)
	}
}

// MayHaveKept reports whether a pack to the time of the last one may remove more, because siblings have
// changed. s may be nil.
func (s *Siblings) MayHaveKept() bool { return s != nil && !s.complete.Load() }

// Link is embedded in a storage so that [Of] finds its siblings. It adds no exported method.
type Link struct{ siblings atomic.Pointer[Siblings] }

func (l *Link) siblingsLink() *Link { return l }

type linked interface{ siblingsLink() *Link }

// Attach gives a storage its siblings, if s is its [Link] or embeds one.
func Attach(s any, siblings *Siblings) {
	if l, ok := s.(linked); ok {
		l.siblingsLink().siblings.Store(siblings)
	}
}

// Of returns the siblings of a served mirror or file, or nil if it has none.
func Of(s any) *Siblings {
	if l, ok := s.(linked); ok {
		return l.siblingsLink().siblings.Load()
	}
	return nil
}
