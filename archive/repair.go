package archive

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"time"

	"github.com/zeoraid/raidstorage/storage"
)

// Iterate yields archived transactions of the source's timeline, for repairing the source. It uses the
// oldest base whose log reaches from, because that is packed least. It may be called at any time.
func (ar *Archiver) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	return func(yield func(*storage.Transaction, error) bool) {
		next, repairsBlock := from, hasOwnSums(ctx)
		if repairsBlock && ar.iterateKept(ctx, &next, through, yield) {
			return
		}
		a, sv, own, err := ar.surveyOwn(ctx)
		v := &repairView{a, sv, own, time.Now().Add(viewLifetime)}
		var p *Point
		if err == nil && own != nil {
			if repairsBlock {
				a.kept = new(keptSegments)
				defer ar.keepView(v)
			}
			p, err = ar.pointWith(ctx, v, next)
		}
		switch {
		case err != nil:
			yield(nil, fmt.Errorf("read archive %s: %w", ar.store.Name(), err))
		case p != nil:
			p.Iterate(ctx, next, through)(yield)
		}
	}
}

// iterateKept is Iterate with the view of an earlier repair, and reports whether that has sufficed. The view may lack later
// segments, or list expired ones, so after its end or an error the caller continues at next with a new one.
func (ar *Archiver) iterateKept(ctx context.Context, next *storage.TID, through storage.TID,
	yield func(*storage.Transaction, error) bool) (done bool) {
	v := ar.view.Swap(nil)
	if v == nil {
		return false
	}
	if p, _ := ar.pointWith(ctx, v, *next); p != nil {
		for txn, err := range p.Iterate(ctx, *next, through) {
			if err != nil {
				break
			}
			*next = max(*next, txn.TID+1)
			if done = !yield(txn, nil) || txn.TID == through; done {
				break
			}
		}
	}
	if done {
		ar.keepView(v)
	} else {
		v.close()
	}
	return done
}

// pointWith returns a point that reaches tid, or nil. It prefers one that has no damage mark there.
func (ar *Archiver) pointWith(ctx context.Context, v *repairView, tid storage.TID) (*Point, error) {
	a, sv, own := v.a, v.sv, v.own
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
