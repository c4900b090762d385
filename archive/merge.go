package archive

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/storage"
)

const (
	mergeBelow = 1 << 20   // the stored size of a small segment
	mergeGrace = time.Hour // lets readers finish with the segments that a merge has replaced
)

// merger merges the segments of a history.
type merger struct {
	a        *Archive
	through  storage.TID // earlier segments need no merge
	uploaded func(bytes int64)
	merged   int64 // small segments that now have a replacement
	replaced int64 // small segments that were deleted
}

func (s *session) merge(ctx context.Context, h *history) error {
	m := merger{a: s.a, through: s.upkeep.merged, uploaded: s.state.uploaded}
	err := m.merge(ctx, h)
	s.upkeep.merged = m.through
	return err
}

// merge replaces the small segments of each past hour with large ones, which compress better. It
// reads them from the archive, not the source, so a pack makes no difference.
func (m *merger) merge(ctx context.Context, h *history) error {
	hour := func(tid storage.TID) time.Time { return tid.Time().Truncate(time.Hour) }
	now := time.Now().UTC().Truncate(time.Hour)
	isPast := func(seg segment) bool {
		if inFuture(seg.through.Time()) { // such tids stand almost still
			return seg.Modified.Before(now) || inFuture(seg.Modified)
		}
		return hour(seg.through).Before(now)
	}
	// A segment that spans a base outlives the earlier data, and would keep the blobs that the base has replaced.
	endsAcceptance := func(tid storage.TID) bool {
		return slices.ContainsFunc(h.bases, func(b *base) bool { return b.through == tid && len(b.Accepted) > 0 })
	}
	through := h.head.last
	var damage error
	for _, r := range h.runs {
		damage = errors.Join(damage, m.deleteReplaced(ctx, r)) // first, because the store may be full
		var group []segment
		at := m.through
		flush := func() (err error) {
			for len(group) > 1 && err == nil {
				group, err = m.mergeSome(ctx, r.id, group)
			}
			group = nil
			if errors.Is(err, ErrDamaged) { // the audit and the verification handle it
				return nil
			}
			return err
		}
		for _, seg := range r.segments {
			if seg.through <= at {
				continue
			}
			if !isPast(seg) {
				through = min(through, seg.after)
				break
			}
			if n := len(group); n > 0 && (seg.after != at || seg.Size >= mergeBelow || !hour(seg.through).Equal(hour(at)) || endsAcceptance(at)) {
				if err := flush(); err != nil {
					return fmt.Errorf("merge segments: %w", err)
				}
			}
			at = seg.through
			if seg.Size < mergeBelow {
				group = append(group, seg)
			}
		}
		if err := flush(); err != nil {
			return fmt.Errorf("merge segments: %w", err)
		}
	}
	m.through = through
	return damage
}

// mergeSome merges the first of consecutive segments until the result is full, and returns the rest.
func (m *merger) mergeSome(ctx context.Context, runID string, group []segment) (rest []segment, err error) {
	b, err := m.a.newBuilder()
	if err != nil {
		return nil, err
	}
	defer b.close()
	pieces := make([]piece, len(group))
	for i, seg := range group {
		pieces[i].segment = seg
	}
	used := 0
	_, readErr := m.a.readAhead(ctx, pieces, true, func(_ piece, c *contents) bool {
		err = b.addSegment(c)
		used++
		return err == nil && !b.full()
	})
	if err = errors.Join(err, readErr); err != nil || used == 1 {
		return group[used:], err
	}
	merged, err := b.uploadLog(ctx, runID, group[0].after)
	if err != nil {
		return nil, err
	}
	m.uploaded(merged.Size)
	if err = m.a.checkSegment(ctx, merged); errors.Is(err, ErrDamaged) { // readers would prefer it to the originals
		err = errors.Join(fmt.Errorf("read back: %v", err), m.a.store.Delete(ctx, merged.Key))
	} else if err == nil {
		m.merged += int64(used)
	}
	return group[used:], err
}

// deleteReplaced deletes the segments of r that another segment covers, once that one is old enough
// and has been read back (rule B7). If it is corrupt and the others are complete, it is deleted instead.
func (m *merger) deleteReplaced(ctx context.Context, r *run) error {
	for i := 0; i < len(r.segments); {
		cover := r.segments[i]
		var keys []string
		reach := cover.after // of the others, without a gap
		for i++; i < len(r.segments) && r.segments[i].through <= cover.through; i++ {
			keys = append(keys, r.segments[i].Key)
			if r.segments[i].after <= reach {
				reach = max(reach, r.segments[i].through)
			}
		}
		mayHaveReaders := time.Since(cover.Modified) < mergeGrace && !inFuture(cover.Modified)
		if len(keys) == 0 || mayHaveReaders {
			continue
		}
		err := m.a.checkSegment(ctx, cover)
		switch {
		case err == nil:
			err = m.a.deleteAll(ctx, keys)
		case errors.Is(err, ErrDamaged) && reach == cover.through: // readers would prefer it to the originals
			keys, err = nil, m.a.deleteAll(ctx, []string{cover.Key})
		case errors.Is(err, ErrDamaged): // the verification handles it
			continue
		}
		if err != nil {
			return fmt.Errorf("delete merged segments: %w", err)
		}
		m.replaced += int64(len(keys))
	}
	return nil
}

func (a *Archive) checkSegment(ctx context.Context, seg segment) error {
	c, err := a.readSegment(ctx, seg, true)
	if err == nil {
		c.close()
	}
	return err
}
