package filestorage

import (
	"cmp"
	"context"
	"slices"

	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/storage"
)

const (
	// minSortedSerials is the number of objects from which their serials are read in file order.
	minSortedSerials = 128
	// serialsAhead is the number of records that are requested from the disk before they are read.
	serialsAhead = 256
)

// serials holds the current serials of the objects of a large transaction, by their index in it. An
// element is 0 unless the object has data. It is valid while the commit lock is held.
type serials []storage.TID

// readSerials reads the serials of n objects in file order, with many requests in flight (rule N3).
// Reading them one after another as they come would take a seek each. object returns the oid at an
// index, and whether its serial is needed. Failures are left to revisionWith. The caller holds the
// commit lock.
func (s *Storage) readSerials(ctx context.Context, n int, object func(i int) (storage.OID, bool)) serials {
	if n < minSortedSerials {
		return nil
	}
	type record struct {
		pos int64
		i   int
	}
	var records []record
	for i := range n {
		if oid, needed := object(i); needed {
			if pos, _ := s.positionOf(oid); pos != 0 {
				records = append(records, record{pos, i})
			}
		}
	}
	if len(records) < minSortedSerials {
		return nil
	}
	slices.SortFunc(records, func(a, b record) int { return cmp.Compare(a.pos, b.pos) })
	found, ahead := make(serials, n), 0
	for at, r := range records {
		for ahead < min(at+serialsAhead, len(records)) {
			from := records[ahead].pos
			to := from
			for ; ahead < len(records) && records[ahead].pos < min(to+datafs.MaxWindowGap, from+logfile.PrefetchSize-2*datafs.MinWindowSize); ahead++ {
				to = records[ahead].pos
			}
			s.f.Prefetch(from, to-from+datafs.MaxRecordHeaderLen)
			deadline.Report(ctx)
		}
		oid, _ := object(r.i)
		cur, err := s.stateOf(ctx, oid)
		if err != nil || ctx.Err() != nil {
			break
		}
		if cur.source.Size != 0 {
			found[r.i] = cur.TID
		}
		deadline.Report(ctx)
	}
	return found
}

// at returns element i, or 0 if no serials were read.
func (all serials) at(i int) storage.TID {
	if all == nil {
		return 0
	}
	return all[i]
}

// revision is what a vote needs to know of an object's current state.
type revision struct {
	pos     int64 // 0 if the object has no record
	tid     storage.TID
	deleted bool
}

// revisionWith returns the current revision of oid. serial is its element of serials.
func (s *Storage) revisionWith(ctx context.Context, oid storage.OID, serial storage.TID) (revision, error) {
	if serial != 0 {
		pos, _ := s.positionOf(oid)
		return revision{pos: pos, tid: serial}, nil
	}
	cur, err := s.stateOf(ctx, oid)
	return revision{cur.Pos, cur.TID, cur.source.Size == 0}, err
}
