package archive

// A restore replaces a damaged segment with any others that hold its transactions (rule B12): the
// originals of a merge, the log, or the parts of another base. These may have more revisions than
// the base from which it started, but never fewer.

import (
	"context"
	"errors"
	"io/fs"
	"slices"

	"github.com/zeoraid/raidstorage/storage"
)

// parts returns the parts of b that are present and not in bad. It reports false if the parts cannot
// be found by tid, because tids step back.
func (b *base) parts(bad map[string]bool) (parts []piece, ascending bool) {
	var after storage.TID
	for _, p := range b.Parts {
		if p.Through.tid() <= after {
			return nil, false
		}
		if o, ok := b.objects[p.Name]; ok && !bad[o.Key] {
			parts = append(parts, piece{segment{o, after, p.Through.tid()}, after, p.Through.tid(), true})
		}
		after = p.Through.tid()
	}
	return parts, true
}

// route returns the pieces that continue a restore from b after a transaction, without the segments
// in bad, and how far they reach towards through. It prefers the parts of b, and then the log.
func (h *history) route(b *base, after, through storage.TID, bad map[string]bool) (pieces []piece, reach storage.TID) {
	type source struct {
		pieces  []piece
		horizon storage.TID
	}
	own, ascending := b.parts(bad)
	if !ascending && after < b.Through.tid() {
		return nil, after
	}
	sources := []source{{own, 0}, {h.logWithout(bad), 0}}
	for _, other := range slices.Backward(h.bases) {
		parts, _ := other.parts(bad)
		sources = append(sources, source{parts, other.Horizon.tid()})
	}
	for after < through {
		i := slices.IndexFunc(sources, func(s source) bool {
			rest := piecesAfter(s.pieces, after)
			return len(rest) > 0 && rest[0].after <= after && s.horizon <= max(after, b.Horizon.tid())
		})
		if i < 0 {
			break
		}
		p := piecesAfter(sources[i].pieces, after)[0]
		p.inBase, p.after = p.inBase && p.after == after, after
		pieces, after = append(pieces, p), p.through
	}
	return pieces, after
}

// detour handles the error of reading the piece x, adds x to bad, and returns other pieces that lead
// to through.
func (p *Point) detour(ctx context.Context, x piece, through storage.TID, cause error, bad map[string]bool) ([]piece, error) {
	h := p.history
	if errors.Is(cause, fs.ErrNotExist) {
		c, err := p.a.loadCatalog(ctx)
		if err != nil {
			return nil, err
		}
		if r := c.byID[p.Run]; r != nil {
			h = c.history(r)
		}
		if !x.isPart() { // it may have been merged into another segment
			log := slices.DeleteFunc(h.logFrom(x.after), func(x piece) bool { return x.after >= through })
			if len(log) > 0 && log[0].segment.Key != x.segment.Key && !bad[log[0].segment.Key] && log[len(log)-1].through >= through {
				return log, nil
			}
		}
		cause = missingSegment(x.segment.Key)
	} else if !errors.Is(cause, ErrDamaged) {
		return nil, cause
	}
	reach := x.after
	bad[x.segment.Key] = true
	if p.detours {
		var pieces []piece
		if pieces, reach = h.route(p.base, x.after, through, bad); reach >= through {
			p.workedAround(cause)
			return pieces, nil
		}
	}
	if reach < p.base.from() {
		reach = 0
	}
	return nil, unreachable(cause, reach)
}

// salvagedBlobs holds the blob references of segments whose records are corrupt, but whose metadata is
// intact. [Point.Check] has counted on them, and the segments of a detour may record those blobs as lost.
type salvagedBlobs map[salvagedRevision]blobRef

type salvagedRevision struct {
	tid hexTID
	oid string
}

func (s salvagedBlobs) add(ctx context.Context, a *Archive, seg segment) error {
	return a.scan(ctx, []segment{seg}, false, func(error) {}, func(e *entry) error {
		for _, ref := range e.Blobs {
			if ref.Key != "" {
				s[salvagedRevision{e.TID, ref.OID}] = ref
			}
		}
		return nil
	})
}

// apply replaces the references in c.
func (s salvagedBlobs) apply(c *contents) {
	for _, e := range c.entries {
		for i, ref := range e.Blobs {
			if better, ok := s[salvagedRevision{e.TID, ref.OID}]; ok {
				better.Record = ref.Record
				e.Blobs[i] = better
			}
		}
	}
}

func (p *Point) workedAround(damage error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	isSame := func(err error) bool { return damagedKey(err) == damagedKey(damage) }
	if len(p.damage) < maxProblems && !slices.ContainsFunc(p.damage, isSame) {
		p.damage = append(p.damage, damage)
	}
}

// Damage returns the missing and corrupt objects that the point has replaced with others so far. The
// list grows as the point is read. They do not affect what it yields.
func (p *Point) Damage() []error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Clone(p.damage)
}
