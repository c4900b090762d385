// Package points records the consistent points of a server with several mirrors: a last transaction
// for each, such that no transaction over several databases is split (rule O12).
//
// The protocol does not identify the parts of such a transaction. But ZODB gives them the same user and
// description, votes in the order of [Compare], and then finishes in that order. So x, and y in a later
// mirror, can belong together only if these events occur in this order:
//
//	x has voted, y has voted, x starts to finish, x is committed, y starts to finish
//
// A point includes both or neither of each such pair. Each site has its own points, because no transaction writes
// to two sites. No method waits or does I/O.
package points

import (
	"context"
	"hash/maphash"
	"maps"
	"slices"
	"sort"
	"strings"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/inspect/sites"
	"github.com/zeoraid/raidstorage/internal/replica/health"
	"github.com/zeoraid/raidstorage/storage"
)

const (
	maxPoints = 1 << 16 // in memory, for each site
	maxQueued = 128     // commits of a mirror that no point includes; beyond that, some are merged
)

// Point holds the last transaction of each mirror, by name.
type Point = map[string]storage.TID

// Latest returns the latest transaction of p, or 0.
func Latest(p Point) (latest storage.TID) {
	for _, tid := range p {
		latest = max(latest, tid)
	}
	return latest
}

// Compare orders the names of storages as the sort keys of ZEO's client do.
func Compare(a, b string) int { return strings.Compare(a+":", b+":") }

// vector holds a tid for each mirror of a site, in the order of [Compare].
type vector []storage.TID

func (v vector) raise(other vector) {
	for i := range v {
		v[i] = max(v[i], other[i])
	}
}

func (v vector) within(limit vector) bool {
	for i := range v {
		if v[i] > limit[i] {
			return false
		}
	}
	return true
}

// Finder returns the last point within the limits of one site's mirrors, or else limits and a warning.
type Finder func(ctx context.Context, limits Point) (ends Point, warning string, err error)

// Tracker observes the commits of all mirrors of a server. It is safe for concurrent use.
type Tracker struct {
	// Find also consults the archives. It is set before the first use.
	Find Finder

	seed    maphash.Seed
	started time.Time

	mu       sync.Mutex // guards the fields below, and those of the sites, mirrors and votes
	byName   map[string]*Mirror
	clock    uint64            // orders the events
	claimed  bool              // no further reservation is expected
	current  func() *sites.Map // may be nil
	declared *sites.Map
	sites    []*site
}

// site holds the points of the mirrors that one transaction may write to.
type site struct {
	tracker *Tracker
	mirrors []*Mirror
	holds   int      // reservations, and the votes that repeat them
	floor   vector   // every further point must include it
	points  []vector // ascending in every mirror
	// needs holds, for each point and mirror, the last possible parts in the other mirrors of that mirror's
	// commits since the start. Consecutive points share an entry while it does not change.
	needs [][]vector
}

// Mirror is the part of a [Tracker] that observes one mirror.
type Mirror struct {
	*Tracker
	*site
	name     string
	index    int                // in its site
	reserved int                // see Hold
	open     map[*Vote]struct{} // not ended yet
	queue    []*Vote            // the commits after the newest point, in the order of the log
	end      storage.TID        // the transaction before them
	start    storage.TID        // the last transaction that was not observed
}

// Vote is a transaction in one mirror.
type Vote struct {
	m                *Mirror
	key              uint64
	voted, finishing uint64 // by the tracker's clock
	held, ended      bool
	needs            vector  // what a point must include if it includes this transaction
	awaited          int     // possible later parts that have not ended
	earlier          []*Vote // possible earlier parts, which are committed
}

// Tracked is implemented by the [health.Monitor] of a mirror.
type Tracked interface {
	Track(*Mirror)
	Tracked() *Mirror
}

// Pauser is implemented by the [health.Monitor] of a mirror.
type Pauser interface {
	// BetweenCommits calls do while no transaction has voted, or is in doubt.
	BetweenCommits(ctx context.Context, do func()) error
}

// Of returns the observer of s, or nil unless s is one of several mirrors of a running server.
func Of(s storage.Storage) *Mirror {
	if t, ok := health.Of(s).(interface{ Tracked() *Mirror }); ok {
		return t.Tracked()
	}
	return nil
}

// New returns a tracker for mirrors that end at start, and form one site. After a takeover, that is not a point yet,
// because standbys may still repeat the votes of the previous leader.
func New(start Point, takeover bool) *Tracker {
	t := &Tracker{seed: maphash.MakeSeed(), started: time.Now(), claimed: !takeover, byName: make(map[string]*Mirror)}
	t.declared = sites.New(nil, nil)
	t.Add(start)
	return t
}

// Add observes further mirrors, which end at start. Their sites forget the earlier points.
func (t *Tracker) Add(start Point) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for name, end := range start {
		t.byName[name] = &Mirror{Tracker: t, name: name, open: make(map[*Vote]struct{}), end: end}
	}
	if t.current != nil {
		t.declared = t.current()
	}
	t.regroupLocked()
}

// Remove forgets closed mirrors, whose observers must not be used any more. Their sites forget the earlier points.
func (t *Tracker) Remove(names ...string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, name := range names {
		delete(t.byName, name)
	}
	t.regroupLocked()
}

// Follow divides the mirrors into sites, now and whenever a vote finds that current returns another map. A site
// whose mirrors change forgets its points. current must not wait.
func (t *Tracker) Follow(current func() *sites.Map) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.current = current
	t.groupLocked(current())
}

func (t *Tracker) groupLocked(declared *sites.Map) {
	if declared != t.declared {
		t.declared = declared
		t.regroupLocked()
	}
}

func (t *Tracker) regroupLocked() {
	t.sites = nil
	for _, names := range t.declared.Groups(slices.SortedFunc(maps.Keys(t.byName), Compare)) {
		s := t.byName[names[0]].site
		if s == nil || !slices.EqualFunc(s.mirrors, names, func(m *Mirror, name string) bool { return m.name == name }) {
			s = t.newSiteLocked(names)
		}
		t.sites = append(t.sites, s)
	}
}

// newSiteLocked moves mirrors into a new site. Their open votes count as held, because their other parts are unknown.
func (t *Tracker) newSiteLocked(names []string) *site {
	s := &site{tracker: t}
	for i, name := range names {
		m := t.byName[name]
		last := m.lastLocked()
		m.site = s
		m.index = i
		m.queue = nil
		m.end = last
		m.start = last
		for v := range m.open {
			v.held, v.earlier, v.needs = true, nil, make(vector, len(names))
		}
		s.mirrors, s.floor = append(s.mirrors, m), append(s.floor, last)
		s.holds += m.reserved + len(m.open)
	}
	s.advanceLocked()
	return s
}

// Restart continues after some mirrors have been closed and opened again, with histories that end at start. Their
// sites forget the earlier points, which may not belong to those. The other mirrors may be committing.
func (t *Tracker) Restart(start Point) {
	t.mu.Lock()
	defer t.mu.Unlock()
	reopened := make(map[*site]bool)
	for name, last := range start {
		m := t.byName[name]
		for v := range m.open {
			m.closeLocked(v, 0)
		}
		m.queue = nil
		m.end = last
		m.floor[m.index] = last
		reopened[m.site] = true
		m.forgetPartsLocked(m.index)
	}
	for s := range reopened {
		for _, m := range s.mirrors {
			m.start = m.end
		}
		s.points, s.needs = nil, nil
		s.advanceLocked()
	}
}

// forgetPartsLocked makes no transaction wait for a part in the mirror with the given index.
func (s *site) forgetPartsLocked(index int) {
	for _, m := range s.mirrors {
		for _, v := range slices.AppendSeq(slices.Clone(m.queue), maps.Keys(m.open)) {
			v.needs[index] = 0
		}
	}
}

// Mirror returns the observer of a mirror that was passed to [New] or [Tracker.Add].
func (t *Tracker) Mirror(name string) *Mirror {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.byName[name]
}

// Hold stands for a vote that an earlier leader has answered, and whose other parts are unknown. No
// point separates the transactions that are committed until release has been called, and the votes
// that m has had meanwhile have ended. m may be nil.
func (m *Mirror) Hold() (release func()) {
	if m == nil {
		return func() {}
	}
	add := func(n int) {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.holds, m.reserved = m.holds+n, m.reserved+n
		m.advanceLocked()
	}
	add(1)
	return sync.OnceFunc(func() { add(-1) })
}

// Voted records a successful vote, before its client learns of it. The caller must call [Vote.End].
func (m *Mirror) Voted(user, description []byte) *Vote {
	v := &Vote{m: m, key: 31*maphash.Bytes(m.seed, user) + maphash.Bytes(m.seed, description)}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.current != nil {
		m.groupLocked(m.current())
	}
	v.needs = make(vector, len(m.mirrors))
	if v.held = m.reserved > 0; v.held {
		m.holds++
	} else if !m.claimed { // a leader admits new votes only after the standbys' claims (rule W13)
		m.claimed = true
		for _, s := range m.sites {
			s.advanceLocked()
		}
	}
	m.clock++
	v.voted, m.open[v] = m.clock, struct{}{}
	return v
}

// claimTimeout is how long after a takeover a standby is expected to claim a vote, if no new vote shows
// that the claims are over.
const claimTimeout = 10 * time.Second

// Outstanding returns a function that reports whether the mirror's present votes have ended, and those
// of an earlier leader that standbys may repeat. If so, it also returns the last commit, which may not
// be visible yet, or be in doubt.
func (m *Mirror) Outstanding() (ended func() (last storage.TID, ok bool)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	now := m.clock
	return func() (storage.TID, bool) {
		m.mu.Lock()
		defer m.mu.Unlock()
		if mayClaim := !m.claimed && time.Since(m.started) < claimTimeout; mayClaim || m.holds > 0 {
			return 0, false
		}
		for v := range m.open {
			if v.voted <= now {
				return 0, false
			}
		}
		return m.lastLocked(), true
	}
}

func (m *Mirror) lastLocked() storage.TID {
	if n := len(m.queue); n > 0 {
		return m.queue[n-1].needs[m.index]
	}
	return m.end
}

// Finishing records that the client has requested the finish. v may be nil.
func (v *Vote) Finishing() {
	if v == nil {
		return
	}
	v.m.mu.Lock()
	defer v.m.mu.Unlock()
	v.m.clock++
	v.finishing = v.m.clock
}

// End records an abort if tid is 0, and otherwise a commit, in the order of the log and before it
// is visible. Only the first call counts. v may be nil.
func (v *Vote) End(tid storage.TID) {
	if v == nil {
		return
	}
	m := v.m
	m.mu.Lock()
	defer m.mu.Unlock()
	if !v.ended {
		m.closeLocked(v, tid)
		m.advanceLocked()
	}
}

func (m *Mirror) closeLocked(v *Vote, tid storage.TID) {
	delete(m.open, v)
	for _, x := range v.earlier {
		x.awaited--
		x.needs[m.index] = max(x.needs[m.index], tid)
	}
	v.ended, v.earlier = true, nil
	if tid != 0 {
		m.commitLocked(v, tid)
	}
	if v.held {
		m.holds--
	}
}

func (m *Mirror) commitLocked(x *Vote, tid storage.TID) {
	x.needs[m.index] = tid
	if m.holds > 0 {
		m.floor[m.index] = tid
	}
	for _, later := range m.mirrors[m.index+1:] {
		for y := range later.open {
			inOrder := (x.held || x.voted < y.voted) && y.voted < x.finishing && y.finishing == 0 // a held vote repeats an earlier one
			if y.key == x.key && inOrder {
				x.awaited++
				y.earlier, y.needs[m.index] = append(y.earlier, x), tid
			}
		}
	}
	m.queue = append(m.queue, x)
	// Merging a commit into the next gives up the points between them. The open votes bound the rest.
	for i := 0; len(m.queue) > maxQueued && i < len(m.queue)-1; i++ {
		if m.queue[i].awaited == 0 {
			m.queue[i+1].needs.raise(m.queue[i].needs)
			m.queue = slices.Delete(m.queue, i, i+1)
		}
	}
}

// advanceLocked records the latest point, if it is new. It starts with all commits, and shortens each
// log to before the first one that may lack a part, until none does.
func (s *site) advanceLocked() {
	if s.holds > 0 || !s.tracker.claimed {
		return
	}
	cut, counts := make(vector, len(s.mirrors)), make([]int, len(s.mirrors))
	keep := func(m *Mirror, n int) {
		counts[m.index], cut[m.index] = n, m.end
		if n > 0 {
			cut[m.index] = m.queue[n-1].needs[m.index]
		}
	}
	for _, m := range s.mirrors {
		keep(m, len(m.queue))
	}
	for shortened := true; shortened; {
		shortened = false
		for i, m := range s.mirrors {
			if n := slices.IndexFunc(m.queue[:counts[i]], func(v *Vote) bool { return v.awaited > 0 || !v.needs.within(cut) }); n >= 0 {
				keep(m, n)
				shortened = true
			}
		}
	}
	if !s.floor.within(cut) || len(s.points) > 0 && slices.Max(counts) == 0 {
		return
	}
	if len(s.mirrors) == 1 { // every commit is a point
		s.points, s.needs = s.points[:0], s.needs[:0]
	}
	s.needs = append(s.needs, s.needsLocked(cut, counts))
	for i, m := range s.mirrors {
		m.end, m.queue = cut[i], slices.Delete(m.queue, 0, counts[i])
	}
	if s.points = append(s.points, cut); len(s.points) == maxPoints {
		s.thinLocked()
	}
}

// thinLocked frees at least a quarter of the points. Except among the newest quarter, it keeps only the
// last one of each second, and then forgets the oldest.
func (s *site) thinLocked() {
	const kept, second = maxPoints / 4 * 3, 1 << 32 / 60
	thinned, needs := s.points[:0], s.needs[:0]
	for i, p := range s.points {
		if i >= kept || slices.Max(p)/second != slices.Max(s.points[i+1])/second {
			thinned, needs = append(thinned, p), append(needs, s.needs[i])
		}
	}
	forgotten := max(0, len(thinned)-kept)
	s.points, s.needs = slices.Delete(thinned, 0, forgotten), slices.Delete(needs, 0, forgotten)
}

func (s *site) named(v vector) Point {
	p := make(Point, len(v))
	for i, m := range s.mirrors {
		p[m.name] = v[i]
	}
	return p
}

// Last returns the last remembered point of the mirror's site within limits, or nil. A mirror without an entry has
// no limit. A site with one mirror has no points.
func (m *Mirror) Last(limits Point) Point {
	m.mu.Lock()
	defer m.mu.Unlock()
	n := sort.Search(len(m.points), func(i int) bool {
		return slices.ContainsFunc(m.mirrors, func(other *Mirror) bool {
			limit, ok := limits[other.name]
			return ok && m.points[i][other.index] > limit
		})
	})
	if n == 0 || len(m.mirrors) == 1 {
		return nil
	}
	return m.named(m.points[n-1])
}

// At returns the first point at which this mirror ends with tid. The result is empty if there is none
// so far, and nil if tid precedes all remembered points. m may be nil.
func (m *Mirror) At(tid storage.TID) Point {
	if m == nil {
		return nil
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	i := sort.Search(len(m.points), func(i int) bool { return m.points[i][m.index] >= tid })
	switch {
	case len(m.mirrors) == 1:
		return nil
	case i < len(m.points) && m.points[i][m.index] == tid:
		return m.named(m.points[i])
	case i == 0:
		return nil
	}
	return Point{}
}
