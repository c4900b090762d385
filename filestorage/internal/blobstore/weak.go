package blobstore

import (
	"context"

	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// A weak chunk that passes its sum still counts as unreadable, and its repair takes the bytes that have passed (rule Q16).

// maxWeakHeld bounds the weak chunks that a scan keeps in memory. The repair reads any further ones again.
const maxWeakHeld = 16

// weakChunk is a chunk of one file, so it does not apply to a replacement.
type weakChunk struct {
	name  Name
	stamp uint64
	index int
}

func (f *summedFile) chunk(i int) weakChunk { return weakChunk{f.name, shortStamp(f.info), i} }

// hasWeakChunk reports whether a chunk of f is weak, and could be checked.
func (s *Store) hasWeakChunk(f *summedFile) bool {
	for i := 0; s.weak.Any() && f.want != nil && i < len(f.want.crcs); i++ {
		if s.weak.Has(f.chunk(i)) {
			return true
		}
	}
	return false
}

// IsWeak reports whether the disk has failed a read of the blob, so that one which may repair would replace it.
func (s *Store) IsWeak(ctx context.Context, oid storage.OID, tid storage.TID) bool {
	if !s.weak.Any() {
		return false
	}
	f, err := s.openSummed(ctx, Name{oid, tid}, false)
	if err != nil {
		return false
	}
	s.release(f.File)
	return s.hasWeakChunk(f)
}

// treatsWeak reports whether the reads of ctx treat a weak chunk as unreadable.
func (s *Store) treatsWeak(ctx context.Context) bool {
	return s.weak.Any() && s.hasPeers() && heal.ModeOf(ctx).ReportsFaults()
}

// offerWeak offers the weak chunks, which the disk may not return again.
func (r *rebuild) offerWeak(ctx context.Context) {
	for i, b := range r.weak {
		r.offer(ctx, i, b, heal.OwnCopy)
	}
	for i := range r.bad {
		r.s.weak.Remove(r.f.chunk(i))
	}
}
