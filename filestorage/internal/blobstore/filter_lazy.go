package blobstore

import (
	"context"

	"github.com/zeoraid/raidstorage/internal/base/txlink"
	"github.com/zeoraid/raidstorage/storage"
)

// missesPerListing is the number of objects that a lazyFilter fails to cover for each directory that it lists. A
// listing costs more than the lookup of one file, and may cover no other object of a small or scattered transaction.
const missesPerListing = 4

// lazyFilter is a Filter for a caller that looks for the file itself unless the filter excludes it.
type lazyFilter struct {
	s      *Store
	known  *Filter
	misses int
}

// NewLazyFilter returns a filter for the transactions that have finished, or nil if none would help. s may be nil.
func (s *Store) NewLazyFilter() txlink.BlobFilter {
	known := s.NewFilter()
	if known == nil || s.dir.hasUnnamed() { // a pack may have removed the empty directory of a bulk blob
		return nil
	}
	return (&lazyFilter{s: s, known: known}).mayHave
}

func (f *lazyFilter) mayHave(ctx context.Context, id uint64) bool {
	oid := storage.OID(id)
	if !f.known.covers(oid) {
		f.misses++
		if f.misses%missesPerListing == 0 {
			f.list(ctx, oid)
		}
	}
	return !f.known.excludes(oid)
}

// list reads the range of oid. It leaves a failure to the caller's lookup of the file, which reports it.
func (f *lazyFilter) list(ctx context.Context, oid storage.OID) {
	s := f.s
	if s.enter() != nil {
		return
	}
	defer s.calls.Done()
	if r, err := onDisk(ctx, s, func() (oidRange, error) { return s.dir.readRange(oid, true), nil }, nil); err == nil {
		f.known.remember(oid, r)
	}
}

// hasUnnamed reports whether a bulk blob of a finished transaction still waits for its name.
func (d *directory) hasUnnamed() bool {
	d.deferred.mu.Lock()
	defer d.deferred.mu.Unlock()
	return len(d.deferred.unnamed) > 0
}
