package archive

import (
	"cmp"
	"context"
	"fmt"
	"iter"

	"github.com/zeoraid/raidstorage/storage"
)

// Iterate yields archived transactions of the source's timeline, for repairing the source. It uses the
// oldest base whose log reaches from, because that is packed least. It may be called at any time.
func (ar *Archiver) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	return func(yield func(*storage.Transaction, error) bool) {
		switch p, err := ar.pointWith(ctx, from); {
		case err != nil:
			yield(nil, fmt.Errorf("read archive %s: %w", ar.store.Name(), err))
		case p != nil:
			p.Iterate(ctx, from, through)(yield)
		}
	}
}

// pointWith returns a point that reaches tid, or nil. It prefers one that has no damage mark there.
func (ar *Archiver) pointWith(ctx context.Context, tid storage.TID) (*Point, error) {
	a, sv, own, err := ar.surveyOwn(ctx)
	if err != nil || own == nil {
		return nil, err
	}
	// A new timeline may owe its start to the damage, and then cannot complete a base.
	var marked *Point
	for _, h := range append([]*history{own}, sv.timelines...) {
		if isCurrent := !sv.isEarlier(h, own) && ar.state.isCurrent(h.head.generation); !isCurrent && !hasOwnSums(ctx) {
			continue
		}
		for _, b := range h.bases {
			if pieces, reach, _ := h.chain(b); reach >= tid {
				p := a.newPoint(h, b, pieces, reach)
				p.detours, p.allowMissing = true, true
				first, err := p.firstFrom(ctx, tid)
				switch {
				case err != nil:
					return nil, err
				case marked != nil && first.TID.tid() != tid: // a pack has removed it from this base
				case first.marked():
					marked, tid = cmp.Or(marked, p), first.TID.tid()
				default:
					return p, nil
				}
			}
		}
	}
	return marked, nil
}

// firstFrom returns the first transaction from tid on.
func (p *Point) firstFrom(ctx context.Context, tid storage.TID) (first entry, err error) {
	err = p.walk(ctx, tid, p.TID, false, func(_ *contents, e *entry, _ int64) bool {
		first = *e
		return false
	})
	return first, err
}
