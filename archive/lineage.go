package archive

// An id says which mirror writes, but not what it holds. Only the logs can show that a source is the
// archived database, and not an empty one or the result of the wrong restore (rule B3).

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/storage"
)

// Relation is how the log of a storage relates to an archive. The transaction with which ZODB creates
// the root object of an empty storage does not count as data.
type Relation int

// Results of [Archive.Relate].
const (
	NoData    Relation = iota // the archive holds no data
	Unrelated                 // the log is empty, or shares no transaction with any timeline
	Undecided                 // it shares none, but a pack beyond the archive or damage can explain that
	Behind                    // it is the archived database, but lacks the last transaction of the current timeline
	Current                   // it has that transaction, or has been packed beyond it
)

// maxCompared limits how many transactions of a source are looked up in one segment.
const maxCompared = 10000

// Relate compares the log of s with the archive, and writes nothing. It reads the start of that log,
// and the metadata of about one segment for each base.
func (a *Archive) Relate(ctx context.Context, s storage.Storage) (r Relation, err error) {
	sv, err := a.survey(ctx)
	if err == nil {
		r, err = a.relate(ctx, sv, s)
	}
	if err != nil {
		return r, fmt.Errorf("compare %s with archive %s: %w", s.Name(), a.Name(), err)
	}
	return r, nil
}

func (a *Archive) relate(ctx context.Context, sv *survey, s storage.Storage) (Relation, error) {
	held, err := a.timelinesWithData(ctx, sv)
	if err != nil || len(held) == 0 {
		return NoData, err
	}
	first, err := firstData(ctx, s)
	if err != nil || first.TID == 0 {
		return Unrelated, err
	}
	damage := false
	for _, h := range held {
		damage = damage || h.damage() != nil
		for _, seg := range h.likelyShared(first.TID) {
			switch shared, err := a.shares(ctx, seg, s); {
			case shared:
				if found, packed, err := compare.FirstFrom(ctx, s, held[0].head.last, storage.MaxTID); found != held[0].head.last && !packed {
					return Behind, err
				}
				return Current, nil
			case isLost(err):
				damage = true
			case err != nil:
				return Undecided, err
			}
		}
	}
	if later := first.TID > held[0].head.last; later && first.Status == storage.StatusPacked || !later && damage {
		return Undecided, nil
	}
	return Unrelated, nil
}

func isLost(err error) bool { return errors.Is(err, ErrDamaged) || errors.Is(err, fs.ErrNotExist) }

// timelinesWithData omits the timelines that never had a complete base, and those of an empty database.
func (a *Archive) timelinesWithData(ctx context.Context, sv *survey) (held []*history, err error) {
	for _, h := range sv.timelines {
		if len(h.bases) == 0 && h.withoutManifest() == nil {
			continue
		}
		if p, ok := h.pieceOf(h.head.last); ok && len(h.bases) > 0 && h.bases[0].First.tid() == h.head.last {
			c, err := a.readSegment(ctx, p.segment, false)
			if err != nil && !isLost(err) {
				return nil, err
			}
			if err == nil && c.entries[0].Description == compare.InitialDescription {
				continue
			}
		}
		held = append(held, h)
	}
	return held, nil
}

// firstData returns the first transaction of s that counts as data. Its tid is 0 if there is none.
func firstData(ctx context.Context, s storage.Storage) (storage.Meta, error) {
	for txn, err := range s.Iterate(loadhint.IgnoreBlobs(ctx), 1, storage.MaxTID) {
		if err != nil {
			return storage.Meta{}, err
		}
		if string(txn.Description) != compare.InitialDescription {
			return storage.Meta{TID: txn.TID, Status: txn.Status}, nil
		}
	}
	return storage.Meta{}, nil
}

// likelyShared returns the segments in which a log of the same database overlaps with h. Of two such
// logs, the one that was packed further starts with a transaction that the other has.
func (h *history) likelyShared(first storage.TID) (segments []segment) {
	if p, ok := h.pieceOf(first); ok {
		segments = append(segments, p.segment)
	}
	for _, b := range slices.Backward(h.bases) {
		if parts := b.segments(); len(parts) > 0 && (len(segments) == 0 || segments[0].Key != parts[0].Key) {
			segments = append(segments, parts[0])
		}
	}
	return segments
}

// shares reports whether s has a transaction of seg. A pack changes the records, so they are ignored.
func (a *Archive) shares(ctx context.Context, seg segment, s storage.Storage) (bool, error) {
	c, err := a.readSegment(ctx, seg, false)
	if err != nil {
		return false, err
	}
	stored := make(map[storage.TID]*entry, len(c.entries))
	for i := range c.entries {
		stored[c.entries[i].TID.tid()] = &c.entries[i]
	}
	compared := 0
	for txn, err := range s.Iterate(loadhint.IgnoreBlobs(ctx), c.entries[0].TID.tid(), c.entries[len(c.entries)-1].TID.tid()) {
		if err != nil {
			return false, fmt.Errorf("read %s: %v", s.Name(), err) // not %w: it must not pass for a lost segment
		}
		if e := stored[txn.TID]; e != nil && e.Description != compare.InitialDescription {
			if m := e.meta(); slices.Equal(m.User, txn.User) && slices.Equal(m.Description, txn.Description) {
				return true, nil
			}
		}
		if compared++; compared == maxCompared {
			break
		}
	}
	return false, nil
}

// checkLineage refuses a source whose log would hide the archived database. If the logs cannot
// decide, it trusts the mirror that has written the current timeline, unless that has been refused
// since: a pack must not make an empty database acceptable.
func (s *session) checkLineage(ctx context.Context, sv *survey) (Relation, error) {
	r, err := s.a.relate(ctx, sv, s.source.Storage)
	if err != nil || r != Unrelated && r != Undecided {
		return r, err
	}
	if head := sv.timelines[0].head; s.source.ID != "" && (head.unknown || head.Source == s.source.ID) {
		key := claimPrefix + head.id + unrelatedSuffix
		refused, err := s.a.getBytes(ctx, key)
		if err != nil || r == Undecided && refused == nil {
			return r, err
		}
		if refused == nil {
			_ = s.a.putBytes(ctx, key, []byte("\n")) // the next attempt repeats it
		}
	}
	return r, newError(ErrForeign, unrelatedHint, "archive %s holds another database: %s does not continue it, and shares no data with it",
		s.a.Name(), s.source.Storage.Name())
}
