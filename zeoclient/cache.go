package zeoclient

import (
	"cmp"
	"container/list"
	"slices"
	"sync"

	"github.com/zeoraid/raidstorage/storage"
)

// cache is an LRU cache of revisions, limited in bytes. The methods of a nil cache do nothing. The
// reader updates it in the order of the server's messages, so a revision is never considered
// current after the message that supersedes it.
//
// A revision with an end tid never changes. One without is current as of seen, and only while no
// reply has shown a later tid: the Python server sometimes answers lastTransaction before it sends
// the invalidation.
type cache struct {
	limit int64
	wake  chan struct{} // signals that complete is behind seen; capacity 1

	mu       sync.Mutex // guards the fields below
	bytes    int64
	lru      *list.List // of *revision, most recently used first
	objects  map[storage.OID][]*list.Element
	loads    map[storage.OID]*pendingLoads
	seen     storage.TID
	complete storage.TID // all changes up to this tid are known; see unlisted.go
	latest   storage.TID // the greatest tid in any reply
	epoch    uint64      // incremented for each connection
	ahead    aheadState
}

// revision is a cache entry.
type revision struct {
	oid storage.OID
	storage.Revision
	ahead bool // it was read ahead and has not been used; guarded by cache.mu
}

// revisionOverhead is the approximate size of an entry without its data.
const revisionOverhead = 200

// maxRevisions limits the entries of one object. Every load and invalidation scans them, and an object
// that changes constantly would otherwise fill a large cache with its history.
const maxRevisions = 8

// pendingLoads tracks the loads of one object that are in progress.
type pendingLoads struct {
	loads int
	stale bool // the object was changed or packed since the first of them began
}

func newCache(limit int64) *cache {
	return &cache{
		limit: limit, lru: list.New(), wake: make(chan struct{}, 1),
		objects: map[storage.OID][]*list.Element{}, loads: map[storage.OID]*pendingLoads{},
	}
}

// get returns the revision that a load would return, if the cache is certain of it.
func (k *cache) get(oid storage.OID, before storage.TID) (storage.Revision, bool) {
	if k == nil {
		return storage.Revision{}, false
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	if r := k.findLocked(oid, before); r != nil {
		return r.Revision, true
	}
	return storage.Revision{}, false
}

// use is like get, but also records the first use of a revision that was read ahead.
func (k *cache) use(stream int64, oid storage.OID, before storage.TID) (storage.Revision, bool) {
	if k == nil {
		return storage.Revision{}, false
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	r := k.findLocked(oid, before)
	if r == nil {
		return storage.Revision{}, false
	}
	if r.ahead {
		r.ahead = false
		k.ahead.recordUse(stream, oid)
	}
	return r.Revision, true
}

func (k *cache) findLocked(oid storage.OID, before storage.TID) *revision {
	if k.complete < k.seen && before > k.complete+1 {
		return nil
	}
	for _, e := range k.objects[oid] {
		r := e.Value.(*revision)
		if before <= r.Serial || r.Next != 0 && before > r.Next {
			continue
		}
		if r.Next == 0 && k.seen < k.latest && before > k.seen+1 {
			continue // an invalidation is still outstanding
		}
		if r.Next == 0 && before != storage.MaxTID && before > k.seen+1 {
			continue // the caller knows of a later transaction
		}
		k.lru.MoveToFront(e)
		return r
	}
	return nil
}

// beginLoad records that a load of oid has started.
func (k *cache) beginLoad(oid storage.OID) {
	if k == nil {
		return
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	l := k.loads[oid]
	if l == nil {
		l = &pendingLoads{}
		k.loads[oid] = l
	}
	l.loads++
}

// endLoad records that a load of oid has ended.
func (k *cache) endLoad(oid storage.OID) {
	if k == nil {
		return
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	l := k.loads[oid]
	if l.loads--; l.loads == 0 {
		delete(k.loads, oid)
	}
}

// loaded adds the result of a load, unless the object was changed or the storage was packed during
// the load. A current revision is added only if it came over the connection that now delivers
// invalidations.
func (k *cache) loaded(epoch uint64, oid storage.OID, r storage.Revision) {
	if k == nil {
		return
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.latest = max(k.latest, r.Serial, r.Next)
	if l := k.loads[oid]; l == nil || l.stale || r.Next == 0 && epoch != k.epoch {
		return
	}
	k.addLocked(revision{oid: oid, Revision: r})
}

// committed records a commit of this client. data holds the new record of each changed object, or
// nil if that is unknown.
func (k *cache) committed(tid storage.TID, data map[storage.OID][]byte) {
	if k == nil {
		return
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.advanceLocked(tid, true)
	for oid, d := range data {
		k.supersedeLocked(oid, tid)
		if d != nil {
			k.addLocked(revision{oid: oid, Revision: storage.Revision{Data: d, Serial: tid}})
		}
	}
}

// invalidate supersedes the current revisions of oids. A transaction without oids may have changed
// any object. all reports whether the server lists every changed object.
func (k *cache) invalidate(tid storage.TID, oids []storage.OID, all bool) {
	if k == nil {
		return
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.advanceLocked(tid, all || len(oids) == 0 || k.lru.Len() == 0)
	if !all && len(oids) > maxLookupRecords {
		k.clearLocked()
	} else if len(oids) == 0 {
		k.dropCurrentLocked()
	}
	for _, oid := range oids {
		k.supersedeLocked(oid, tid)
	}
}

// advanceLocked records a transaction. known reports whether the caller applies all its changes.
func (k *cache) advanceLocked(tid storage.TID, known bool) {
	if known && k.complete == k.seen {
		k.complete = max(k.seen, tid)
	}
	k.seen, k.latest = max(k.seen, tid), max(k.latest, tid)
	if k.complete < k.seen {
		select {
		case k.wake <- struct{}{}:
		default:
		}
	}
}

// observe records a tid from a reply.
func (k *cache) observe(tid storage.TID) {
	if k == nil {
		return
	}
	k.mu.Lock()
	k.latest = max(k.latest, tid)
	k.mu.Unlock()
}

// reconnect starts a new connection whose server is at last, and returns its epoch. Unless same
// reports that nothing was committed in between, it drops all entries: even those with an end tid may
// belong to a history that a restore has replaced.
func (k *cache) reconnect(last storage.TID, same bool) uint64 {
	if k == nil {
		return 0
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.seen, k.latest = last, last
	if !same || k.lru.Len() == 0 {
		k.clearLocked()
	}
	k.epoch++
	k.ahead.generation++
	return k.epoch
}

// clear drops all entries, because a pack may have removed any revision.
func (k *cache) clear() {
	if k == nil {
		return
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.clearLocked()
}

func (k *cache) clearLocked() {
	k.complete = k.seen
	k.ahead.generation++
	k.lru.Init()
	k.bytes = 0
	clear(k.objects)
	for _, l := range k.loads {
		l.stale = true
	}
}

func (k *cache) dropCurrentLocked() {
	k.ahead.generation++
	for e := k.lru.Front(); e != nil; {
		next := e.Next()
		if e.Value.(*revision).Next == 0 {
			k.removeLocked(e)
		}
		e = next
	}
	for _, l := range k.loads {
		l.stale = true
	}
}

// supersedeLocked records that tid changed oid.
func (k *cache) supersedeLocked(oid storage.OID, tid storage.TID) {
	if l := k.loads[oid]; l != nil {
		l.stale = true
	}
	for _, e := range k.objects[oid] {
		if r := e.Value.(*revision); r.Serial < tid && (r.Next == 0 || r.Next > tid) {
			// Entries are immutable, because callers may still hold the old one.
			e.Value = &revision{oid: oid, Revision: storage.Revision{Data: r.Data, Serial: r.Serial, Next: tid}}
		}
	}
}

func (k *cache) addLocked(r revision) {
	for _, e := range k.objects[r.oid] {
		if e.Value.(*revision).Serial == r.Serial {
			return
		}
	}
	size := int64(len(r.Data)) + revisionOverhead
	if size > k.limit {
		return
	}
	if entries := k.objects[r.oid]; len(entries) == maxRevisions {
		k.removeLocked(slices.MinFunc(entries, func(a, b *list.Element) int {
			return cmp.Compare(a.Value.(*revision).Serial, b.Value.(*revision).Serial)
		}))
	}
	k.objects[r.oid] = append(k.objects[r.oid], k.lru.PushFront(&r))
	k.bytes += size
	for k.bytes > k.limit {
		k.removeLocked(k.lru.Back())
	}
}

func (k *cache) removeLocked(e *list.Element) {
	r := k.lru.Remove(e).(*revision)
	k.bytes -= int64(len(r.Data)) + revisionOverhead
	kept := k.objects[r.oid][:0]
	for _, other := range k.objects[r.oid] {
		if other != e {
			kept = append(kept, other)
		}
	}
	if len(kept) == 0 {
		delete(k.objects, r.oid)
	} else {
		k.objects[r.oid] = kept
	}
}
