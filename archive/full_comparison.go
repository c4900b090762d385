package archive

// The comparison of all blobs after an upgrade (rule B23) can take days. It works in slices, between which the other
// periodic tasks run and clients have the disks to themselves. The results of verifications carry its position (rule B13).

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/zeoraid/raidstorage/storage"
)

const (
	comparisonSlice      = time.Minute // and the pause after it
	comparisonCheckpoint = 10 * time.Minute
)

// comparison is the position of an unfinished comparison.
type comparison struct {
	From hexTID `json:"from"` // a transaction whose tid does not step back
	// Skip counts the compared blobs since the start of From. It holds only for Base, because a pack removes some.
	Skip    int    `json:"skip"`
	Base    string `json:"base"`
	Through hexTID `json:"through"`
	Unused  hexTID `json:"break"` // only version 0.8 interprets it

	paused, stored time.Time
}

// unfinishedComparison returns the furthest recorded position of the latest comparison, or nil if that has ended.
func (c *catalog) unfinishedComparison() (furthest *comparison) {
	compared := c.compared()
	if compared == c.generation.Renewed { // its base reads every blob
		return nil
	}
	for _, r := range c.runs {
		for _, b := range r.bases {
			switch at := b.result.Comparing; {
			case b.result.Compared != compared:
			case at == nil:
				return nil
			case furthest == nil || cmp.Or(cmp.Compare(at.From, furthest.From), cmp.Compare(at.Skip, furthest.Skip)) > 0:
				furthest = at
			}
		}
	}
	return furthest
}

// startComparison does the first slice, which suffices for a small database.
func (s *session) startComparison(ctx context.Context, v *verifier) error {
	v.unfinished = &comparison{Through: hexTID(v.point.TID), stored: time.Now()}
	done, err := s.compareSlice(ctx, v.point, v.unfinished)
	if done {
		v.unfinished = nil
	}
	return err
}

// continueComparison does the next slice, if one is due. b is the newest base of h.
func (s *session) continueComparison(ctx context.Context, h *history, b *base) error {
	u, at := &s.upkeep, s.upkeep.comparison
	if at == nil || !b.verified || time.Since(at.paused) < comparisonSlice {
		return nil
	}
	pieces, reach, _ := h.chain(b)
	done, err := s.compareSlice(ctx, s.a.newPoint(h, b, pieces, reach), at)
	if err = s.renewIfOutdated(cmp.Or(s.checkGeneration(), err)); errors.Is(err, ErrDamaged) {
		u.audited = time.Time{} // the audit handles damage
	}
	if err == nil && (done || time.Since(at.stored) >= comparisonCheckpoint) {
		r := b.result
		r.Compared, r.Differing, r.Comparing = h.catalog.compared(), u.differing, at
		if done {
			r.Comparing = nil
		}
		// It keeps the time of the verification, and so neither delays the next one nor hides a later failure.
		at.stored, err = time.Now(), s.a.putResult(ctx, b, "verified", b.checked+1, r)
	}
	if err != nil {
		return fmt.Errorf("compare blobs: %w", err)
	}
	if done {
		s.log.Info("backup has compared all blobs", "differing", len(u.differing))
		u.comparison = nil
		s.requestMarks()
	}
	return nil
}

// compareSlice compares the next blobs of p with the source, and advances at. It may return errOutdated.
func (s *session) compareSlice(ctx context.Context, p *Point, at *comparison) (done bool, err error) {
	if at.Base != p.base.prefix {
		at.Base, at.Skip = p.base.prefix, 0
	}
	var latest hexTID
	var seen int // blobs since the start of latest
	started, paused := time.Now(), false
	walkErr := p.since(at.From.tid()).walk(ctx, 0, p.TID, false, func(_ *contents, e *entry, _ int64) bool {
		if e.TID > latest {
			latest, seen = e.TID, 0
		}
		if latest < at.From || latest > at.Through {
			return latest < at.From
		}
		for _, ref := range e.Blobs {
			if seen++; latest == at.From && seen <= at.Skip || ref.Key == "" || ref.Damaged {
				continue
			}
			if err = s.checkNotReplaced(ctx, blobUse{ref, e.TID}); err != nil {
				return false
			}
			at.From, at.Skip = latest, seen
			if paused = time.Since(started) >= comparisonSlice; paused {
				at.paused = time.Now()
				return false
			}
		}
		return true
	})
	err = cmp.Or(err, walkErr)
	return err == nil && !paused, err
}

// since returns p without most pieces before tid. Unlike a range of walk, it keeps the later transactions whose tids step
// back. One of those may also end the piece that has tid.
func (p *Point) since(tid storage.TID) *Point {
	pieces := p.pieces
	for len(pieces) > 1 && max(pieces[0].through, pieces[1].through) < tid {
		pieces = pieces[1:]
	}
	return p.a.newPoint(p.history, p.base, pieces, p.TID)
}

// checkNotReplaced returns errOutdated if a blob seems to have changed in a restore or conversion, and warns of
// any other difference.
func (s *session) checkNotReplaced(ctx context.Context, use blobUse) error {
	copies := s.compareCopies(ctx, use)
	if differs, err := s.differs(ctx, use, copies); !differs || err != nil {
		return cmp.Or(err, ctx.Err())
	}
	if !use.Inherited && s.mayRenew() && copies.agreeOnOther() {
		if replaced, err := s.a.anyReplaces(ctx, use.blobRef, copies.others); err != nil {
			return err
		} else if replaced {
			return outdated("the database has another blob for object %.16s at %s", use.OID, when(use.TID.tid()))
		}
	}
	use.mark(copies.damage)
	s.setDiffering(ctx, s.withDiffering(s.upkeep.differing, use))
	return nil
}
