package zeoclient

import (
	"bytes"
	"context"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/zeo/readahead"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// With Options.ReadAhead, a cache miss calls load_ahead, whose reply adds likely next objects to the
// cache. The reply is ordered with the invalidations like that of any load (rule R3).

// maxUnreported limits the bytes of all reports of used objects that wait for their stream's next
// miss.
const maxUnreported = 1 << 20

// aheadState is the part of the cache that serves read-ahead. It is guarded by cache.mu.
type aheadState struct {
	used       map[int64][]byte // packed oids, by stream
	unreported int
	// generation is incremented whenever the cache drops entries wholesale or the connection
	// changes. announced is its value when the server last learned the contents of the cache.
	generation, announced uint64
}

// offersReadAhead reports whether a reply to get_info offers this version of the extension.
func offersReadAhead(info zeowire.Value) bool {
	offer, _ := info.Get(readahead.InfoKey)
	items, _ := offer.Items()
	return len(items) > 0 && items[0].Equal(zeowire.Int(readahead.Version))
}

// loadOptional answers an optional load from the cache, without waiting for a connection.
func (s *Storage) loadOptional(ctx context.Context, oid storage.OID, before storage.TID) (storage.Revision, error) {
	if c := s.current(); c != nil && c.failure() == nil {
		if r, ok := s.cache.use(loadhint.Stream(ctx), oid, before); ok {
			return r, nil
		}
	}
	return storage.Revision{}, loadhint.ErrWouldWait
}

// loadAhead is like load, but also caches the objects that the server adds. If the server has no
// answer, it repeats the load with loadBefore, which reports the reason.
func (s *Storage) loadAhead(ctx context.Context, c *conn, oid storage.OID, before storage.TID) (storage.Revision, error) {
	snapshot := zeowire.None()
	if before != storage.MaxTID {
		snapshot = zeowire.TID(before)
	}
	stream := loadhint.Stream(ctx)
	used, held, generation := s.cache.beginAhead(stream)
	if held != nil {
		if err := c.send(ctx, asyncCall(readahead.SetHeld, zeowire.Bytes(held))); err != nil {
			return storage.Revision{}, c.mapError(readahead.SetHeld, err)
		}
	}
	found, err := request(ctx, c, readahead.LoadAhead, func(v zeowire.Value) (*storage.Revision, error) {
		if v.IsNone() {
			return nil, nil
		}
		revisions, asOf, err := c.decodeAhead(oid, before, v)
		if err != nil || asOf != storage.TID(c.seen.Load()) {
			return nil, err
		}
		s.cache.loadedAhead(c.cacheEpoch, generation, revisions)
		return &revisions[0].Revision, nil
	}, zeowire.OID(oid), snapshot, zeowire.Int(stream), zeowire.Bytes(used), zeowire.Int(s.opts.CacheBytes/4))
	switch {
	case err != nil:
		return storage.Revision{}, c.mapError(readahead.LoadAhead, err)
	case found == nil:
		return s.load(ctx, c, oid, before)
	}
	return *found, nil
}

// decodeAhead decodes (data, serial, next, as_of, {oid: (data, serial, next)}) in the reader. The
// requested revision comes first in the result.
func (c *conn) decodeAhead(oid storage.OID, before storage.TID, v zeowire.Value) (revisions []revision, asOf storage.TID, err error) {
	items, _ := v.Items()
	if len(items) != 5 {
		return nil, 0, violation("expected a 5-tuple")
	}
	asOf, isTID := items[3].TID()
	extras, isDict := items[4].Pairs()
	if !isTID || !isDict {
		return nil, 0, violation("fields have the wrong type")
	}
	extras = append([]zeowire.Value{zeowire.OID(oid), zeowire.Tuple(items[:3]...)}, extras...)
	revisions = make([]revision, len(extras)/2)
	for i := range revisions {
		r := &revisions[i]
		var isOID bool
		if r.oid, isOID = extras[2*i].OID(); !isOID {
			return nil, 0, violation("expected an oid")
		}
		if r.Revision, err = c.decodeRevision(extras[2*i+1]); err != nil {
			return nil, 0, err
		}
		endsTooEarly := r.Next != 0 && (r.Next <= r.Serial || r.Next < before && before != storage.MaxTID)
		if r.Serial >= before || max(r.Serial, r.Next) > asOf || endsTooEarly {
			return nil, 0, violation("revision is outside the requested tid range")
		}
		if c.frameRetained && len(revisions) > 1 { // one cached record must not keep the whole frame alive
			r.Data = bytes.Clone(r.Data)
		}
		r.ahead = i > 0
	}
	if before == storage.MaxTID && revisions[0].Next != 0 {
		return nil, 0, violation("revision is not current")
	}
	return revisions, asOf, nil
}

// beginAhead returns the stream's report of used objects, and the generation for loadedAhead. held
// is not nil if the server must be sent the contents of the cache.
func (k *cache) beginAhead(stream int64) (used, held []byte, generation uint64) {
	k.mu.Lock()
	defer k.mu.Unlock()
	a := &k.ahead
	used = a.used[stream]
	a.unreported -= len(used)
	delete(a.used, stream)
	if a.announced != a.generation {
		a.announced, held = a.generation, []byte{}
		for e := k.lru.Front(); e != nil && len(held) < 8*readahead.MaxHeld; e = e.Next() {
			if r := e.Value.(*revision); r.Next == 0 {
				held = readahead.AppendOID(held, r.oid)
			}
		}
	}
	return used[max(len(used)-8*readahead.MaxUsed, 0):], held, a.generation
}

// loadedAhead adds the revisions of a reply, unless a pack or a new connection has intervened.
func (k *cache) loadedAhead(epoch, generation uint64, revisions []revision) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if epoch != k.epoch || generation != k.ahead.generation {
		return
	}
	for i := len(revisions) - 1; i >= 0; i-- { // the least probable is evicted first
		k.addLocked(revisions[i])
	}
}

// recordUse adds an object that was read ahead to the stream's next report.
func (a *aheadState) recordUse(stream int64, oid storage.OID) {
	if a.used == nil || a.unreported >= maxUnreported { // streams may end without another miss
		a.used, a.unreported = map[int64][]byte{}, 0
	}
	a.used[stream] = readahead.AppendOID(a.used[stream], oid)
	a.unreported += 8
}
