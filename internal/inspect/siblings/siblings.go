// Package siblings finds the garbage of one storage that the other storages of its server, its siblings,
// still refer to (rules K13 to K18, K20 and K21). Package sites decides which storages a reference can mean.
//
// Each storage has a floor, before which no client can view it or undo: the pack time for the storage that
// is being packed, and the time of its last pack for a sibling. Its candidates are the objects that it
// does not reach itself as of its floor. A [Search] reads the logs, and follows the references that lead to
// candidates. Those that it does not reach are garbage in every database, at every retained time.
//
// A search takes no lock, and delays no commit. votes.go has what it waits for, and trace.go how it reads.
// Before it, survey.go checks the declared sites against the data, referrers.go that no storage is absent, and
// elsewhere.go that the site has no database on another server.
package siblings

import (
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/zeoraid/raidstorage/internal/inspect/sites"
	"github.com/zeoraid/raidstorage/storage"
)

// Set is the storages of one server. It is safe for concurrent use.
type Set struct {
	// Logger may be replaced before the first use.
	Logger *slog.Logger

	current  atomic.Pointer[roster]
	declared atomic.Pointer[sites.Map]
	changed  chan struct{} // wakes the watcher
	views    sync.Map      // the *Siblings, by name
}

// roster is the storages of a [Set] until one is reopened, added or removed.
type roster struct {
	opened   chan struct{} // closed when members is complete
	members  []*member     // by name; until then, those of the previous roster
	replaced chan struct{} // closed when there is a later roster
}

func newRoster(previous []*member) *roster {
	return &roster{opened: make(chan struct{}), members: previous, replaced: make(chan struct{})}
}

// member is a storage of a [Set].
type member struct {
	name    string
	storage storage.Storage
	view    *Siblings
	// unrelated is a tid up to which the log has no cross-database reference, and no unreadable record.
	// No pack changes that, so unrelated databases are read once.
	unrelated atomic.Uint64
	survey    atomic.Pointer[survey] // nil until the saved one has been looked for
	saved     atomic.Uint64          // survey.Through of the saved one
	memory    memory
}

// markUnrelated raises m.unrelated. A lost race only causes more reading.
func (m *member) markUnrelated(tid storage.TID) {
	m.unrelated.Store(max(m.unrelated.Load(), uint64(tid)))
}

func (m *member) options() *Options { return m.view.options.Load() }

// NewSet returns a set whose storages are being opened. Searches wait for [Set.Opened], because a
// mirror repeats an interrupted pack as soon as it is open itself.
func NewSet() *Set {
	s := &Set{Logger: slog.New(slog.DiscardHandler), changed: make(chan struct{}, 1)}
	s.current.Store(newRoster(nil))
	return s
}

// Declare replaces the sites of the server, which has none at first. m must have the storages of the set.
func (s *Set) Declare(m *sites.Map) {
	s.declared.Store(m)
	s.wake()
}

// Sites returns the current sites of the server.
func (s *Set) Sites() *sites.Map { return s.declared.Load() }

func (s *Set) wake() {
	select {
	case s.changed <- struct{}{}:
	default:
	}
}

// Reopening makes new searches wait for the next [Set.Opened]. A search that has begun with a storage that is
// now closed keeps all garbage.
func (s *Set) Reopening() {
	previous := s.current.Load()
	s.current.Store(newRoster(previous.members))
	close(previous.replaced)
}

// Opened supplies all storages, once after [NewSet] and after each [Set.Reopening].
func (s *Set) Opened(storages map[string]storage.Storage) {
	r, names := s.current.Load(), slices.Sorted(maps.Keys(storages))
	previous := r.members
	r.members = nil
	for _, name := range names {
		m := &member{name: name, storage: storages[name], view: s.Of(name), memory: memory{lock: make(chan struct{}, 1)}}
		isSame := func(p *member) bool { return p.name == name && p.mirror() == m.mirror() } // only mirrors are reopened
		if i := slices.IndexFunc(previous, isSame); i >= 0 {
			m = previous[i]
		}
		r.members = append(r.members, m)
	}
	s.declared.CompareAndSwap(nil, sites.New(names, nil))
	close(r.opened)
	s.wake()
}

// Of returns the siblings of the named storage.
func (s *Set) Of(name string) *Siblings {
	fresh := &Siblings{set: s, name: name}
	fresh.Configure(Options{})
	view, _ := s.views.LoadOrStore(name, fresh)
	return view.(*Siblings)
}

// Siblings is a [Set] as one of its storages sees it. Its methods are safe for concurrent use.
type Siblings struct {
	set            *Set
	name           string
	options        atomic.Pointer[Options]
	skipUnreadable atomic.Bool
	complete       atomic.Bool
	unknown        atomic.Pointer[Unknown] // of the last pack
	alone          atomic.Pointer[roster]  // one that has no other storage, while none is missing
}

// Options describes a storage.
type Options struct {
	// Passive means that this server never determines its garbage: it has pack-gc false, or only ZEO servers.
	Passive bool
	// NoGC means that no ZEO server does so either.
	NoGC bool
	// HeedsElsewhere means that a pack keeps all garbage if the storage refers to a database on another server.
	HeedsElsewhere bool
	// Volatile means that it is empty after each restart.
	Volatile bool
	// Path is the data file of a writable storage outside a mirror.
	Path string
}

// Configure describes the storage.
func (s *Siblings) Configure(o Options) { s.options.Store(&o) }

// NoGC returns [Options.NoGC]. s may be nil.
func (s *Siblings) NoGC() bool { return s != nil && s.options.Load().NoGC }

// Sites is like [Set.Sites].
func (s *Siblings) Sites() *sites.Map { return s.set.Sites() }

// Any reports whether a pack may have to consider other storages. Once false, it stays so until [Siblings.Inherit]
// or [Set.Reopening]. s may be nil.
func (s *Siblings) Any() bool { return s != nil && s.alone.Load() != s.set.current.Load() }

// MustSearch reports whether a pack that has found garbage needs a [Search]. s may be nil.
func (s *Siblings) MustSearch() bool { return s.Any() || s != nil && s.options.Load().HeedsElsewhere }

// SkipUnreadable sets whether searches assume that the unreadable records of siblings refer to nothing.
// s may be nil.
func (s *Siblings) SkipUnreadable(skip bool) {
	if s != nil {
		s.skipUnreadable.Store(skip)
	}
}

// Packed records the cut of a pack, which has looked for garbage if collects is set. s and search may be nil.
func (s *Siblings) Packed(collects bool, search *Search) {
	switch {
	case s == nil:
	case search != nil:
		s.complete.Store(search.Outcome().IsComplete())
		s.unknown.Store(search.Unknown())
	default:
		s.complete.Store(collects)
		s.unknown.Store(nil)
	}
}

// LastUnknown returns the storage for which the last pack has kept all garbage, or nil. s may be nil.
func (s *Siblings) LastUnknown() *Unknown {
	if s == nil {
		return nil
	}
	return s.unknown.Load()
}

// Failure is like LastUnknown, but returns nil unless that storage has failed.
func (s *Siblings) Failure() error {
	if u := s.LastUnknown(); u != nil && u.failed {
		return u
	}
	return nil
}

// MayHaveKept reports whether a pack to the time of the last one may remove more, because siblings have
// changed. s may be nil.
func (s *Siblings) MayHaveKept() bool { return s.Any() && !s.complete.Load() || s.LastUnknown() != nil }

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

// Option is embedded in the configuration of a mirror. It makes packs keep the objects that the other storages of a
// server refer to, and adds no exported name.
type Option struct{ siblings *Siblings }

type configuration interface{ siblingsOption() *Option }

func (o *Option) siblingsOption() *Option { return o }

// Configure sets the [Option] in cfg. siblings may be nil.
func Configure(cfg configuration, siblings *Siblings) { cfg.siblingsOption().siblings = siblings }

// Configured returns the siblings of the [Option] in cfg, or nil.
func Configured(cfg configuration) *Siblings { return cfg.siblingsOption().siblings }

// Of returns the siblings of a served mirror or file, or nil if it has none.
func Of(s any) *Siblings {
	if l, ok := s.(linked); ok {
		return l.siblingsLink().siblings.Load()
	}
	return nil
}
