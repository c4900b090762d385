package archive

// A base reads old transactions again, from one backend. Where they differ from the archived ones without a
// confirmation, it keeps the archived data (rule B21).

import (
	"context"
	"errors"
	"slices"

	"github.com/zeoraid/raidstorage/storage"
)

// predecessor returns the state with which a new base of h is compared, or nil. That of another timeline
// can only decide between backends.
func (s *session) predecessor(sv *survey, h *history) *Point {
	if len(h.bases) == 0 {
		i := slices.IndexFunc(sv.timelines, func(h *history) bool { return len(h.bases) > 0 })
		if i < 0 || len(backendsOf(s.source.Storage)) < 2 {
			return nil
		}
		h = sv.timelines[i]
	}
	b := h.bases[len(h.bases)-1]
	pieces, reach := h.route(b, 0, h.head.last, nil)
	if reach == 0 {
		pieces, reach, _ = h.chain(b)
	}
	p := s.a.newPoint(h, b, pieces, reach)
	p.detours = true
	return p
}

// baseCheck compares the transactions of a draft with those of its predecessor. It must be closed.
type baseCheck struct {
	s      *session
	d      *draft
	log    *archivedLog // nil if nothing is left to compare
	judged int          // the differences so far
}

func (s *session) newBaseCheck(ctx context.Context, d *draft) *baseCheck {
	c := &baseCheck{s: s, d: d}
	if p := d.predecessor; p != nil {
		c.log = openArchivedLog(p.intactFrom(ctx, d.after()+1))
	}
	return c
}

// intactFrom is like Iterate, but omits the segments that are damaged.
func (p *Point) intactFrom(ctx context.Context, from storage.TID) transactions {
	return func(yield func(*storage.Transaction, error) bool) {
		for again := true; again; {
			again = false
			for txn, err := range p.Iterate(ctx, from, p.TID) {
				if errors.Is(err, ErrDamaged) {
					if rest := piecesAfter(p.pieces, from-1); len(rest) > 1 {
						from, again = rest[0].through+1, true
					}
					break
				}
				if !yield(txn, err) || err != nil {
					return
				}
				from = max(from, txn.TID+1)
			}
		}
	}
}

func (c *baseCheck) close() {
	if c.log != nil {
		c.log.close()
		c.log = nil
	}
}

// checked returns txn as the base must store it. The result is valid until the next call.
func (c *baseCheck) checked(ctx context.Context, txn *storage.Transaction) (*storage.Transaction, error) {
	if c.judged >= maxDisputes {
		if err := c.refuse(); err != nil {
			return nil, err
		}
		c.close()
	}
	if c.log == nil {
		return txn, nil
	}
	live := newOutline(txn)
	archived, err := c.log.seek(txn.TID, func(*storage.Transaction) error { return nil })
	if err != nil || !archived.exists() || archived.damaged || live.damaged {
		return txn, err
	}
	var decided, keep bool
	keepsArchived := func() bool { // sets err
		if !decided {
			keep, err = c.keepsArchived(ctx, archived)
		}
		decided = true
		return keep
	}
	out := *txn
	if !live.sameMeta(archived) && keepsArchived() {
		out.User, out.Description = c.log.txn.User, c.log.txn.Description
		live.user, live.description = archived.user, archived.description
	}
	out.Records = func(yield func(storage.Record, error) bool) {
		for r, failure := range txn.Records {
			sum := sumOf(r)
			if want, ok := archived.records[r.OID]; failure == nil && ok && sum != want && keepsArchived() {
				r.Data, failure = lastData(c.log.txn, r.OID)
				r.DataTID, sum = 0, want
			}
			if failure = errors.Join(failure, err); !yield(r, failure) || failure != nil {
				return
			}
			live.records[r.OID] = sum
		}
		if live.differenceFrom(archived) >= altered && keepsArchived() { // it has other objects
			err = c.refuse()
		}
		if err != nil {
			yield(storage.Record{}, err)
		}
	}
	return &out, err
}

// keepsArchived reports whether the archived version of a transaction prevails over one that differs.
func (c *baseCheck) keepsArchived(ctx context.Context, archived outline) (bool, error) {
	found, err := judge(ctx, c.s.source.Storage, archived)
	if err != nil || found.difference < altered { // the object has several records in the transaction
		return false, err
	}
	c.judged++
	isOwn := c.d.predecessor.Run == c.s.run.id
	switch {
	case found.supported || isOwn && !found.confirmed:
		c.s.addDisputes(dispute{hexTID(archived.tid), found.backend})
		return true, nil
	case isOwn && c.s.mayRenew():
		return false, c.s.renewIfOutdated(outdated("the archive differs from the database at %s", when(archived.tid)))
	}
	return false, nil
}

// refuse ends a base that cannot be corrected, unless the latest state needs it.
func (c *baseCheck) refuse() error {
	if disputes := c.s.upkeep.disputes; c.d.replaces != nil && len(disputes) > 0 {
		return disputes[len(disputes)-1].err()
	}
	return nil
}

// lastData returns the data of an object in an archived transaction.
func lastData(txn *storage.Transaction, oid storage.OID) (data []byte, _ error) {
	for r, err := range txn.Records {
		if err != nil {
			return nil, err
		} else if r.OID == oid {
			data = r.Data
		}
	}
	return data, nil
}
