package filestorage

import (
	"context"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/recordcache"
	"github.com/zeoraid/raidstorage/storage"
)

// loadThroughCache is LoadBefore with the record cache (rule R8).
func (s *Storage) loadThroughCache(ctx context.Context, oid storage.OID, before storage.TID) (storage.Revision, error) {
	origin := s.originOf(oid)
	if origin == 0 {
		return s.loadFromFile(ctx, oid, before)
	}
	if rev, ok := s.cached(ctx, oid, origin, before); ok {
		return rev, nil
	}
	rev, err := s.loadFromFile(ctx, oid, before)
	// An origin never becomes current again, so one that still is was also the source of the read.
	if err == nil && rev.Next == 0 && s.originOf(oid) == origin && heal.ModeOf(ctx) == heal.Repairing {
		s.records.Offer(oid, origin, rev)
	}
	return rev, err
}

func (s *Storage) cached(ctx context.Context, oid storage.OID, origin recordcache.Origin, before storage.TID) (storage.Revision, bool) {
	if loadhint.IsShared(ctx) {
		return s.records.GetShared(oid, origin, before)
	}
	return s.records.Get(oid, origin, before)
}

// originOf identifies the current record of oid. It returns 0 if there is none, or if the file may change
// without a new stamp: another process can repair a read-only file, and a failed one may have been overwritten.
// The cache also takes nothing from a file that has returned damaged bytes.
func (s *Storage) originOf(oid storage.OID) recordcache.Origin {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.closed || s.readOnly || s.queue.Err() != nil || s.f.HasReturnedDamage() {
		return 0
	}
	pos := s.index.Get(oid)
	if pos == 0 {
		return 0
	}
	return recordcache.Origin(s.stamper.Stamp()) + recordcache.Origin(pos)
}
