package remote

import (
	"context"
	"iter"

	"github.com/zeoraid/raidstorage"
)

// Which Python a database is of. Its first transaction decides that, and ZEO does not tell it. A
// copy that is marked wrongly would be served to clients that damage it, as soon as its host leads.

var _ raidstorage.Python2Holder = (*borrowed)(nil)

// python2Word is what a host adds when it lends a database of Python 2.
const python2Word = "python2"

// Python2 implements raidstorage.Python2Holder.
func (b *borrowed) Python2() bool { return b.use.Load().offers(python2Word) || b.python2.Load() }

// tellDialect has the host know of what Python the first transaction of an empty member is. It
// borrows the member again for that: it happens once in the life of a copy.
func (b *borrowed) tellDialect(ctx context.Context, meta raidstorage.Meta) error {
	if meta.TID == 0 || meta.Python2 == b.python2.Load() || b.filled.Load() { // without a tid it only looks
		return nil
	}
	last, err := b.zeo.Load().LastTID(ctx)
	if err != nil {
		return err
	}
	if last != 0 {
		b.filled.Store(true)
		return nil
	}
	b.python2.Store(meta.Python2)
	_, err = beside(ctx, b, func(ctx context.Context) (nothing, error) { return nothing{}, b.renew(ctx) })
	return err
}

// inDialect has transactions say that they are of Python 2, if they are.
func (b *borrowed) inDialect(log iter.Seq2[*raidstorage.Transaction, error]) iter.Seq2[*raidstorage.Transaction, error] {
	if !b.Python2() {
		return log
	}
	return func(yield func(*raidstorage.Transaction, error) bool) {
		for txn, err := range log {
			if txn != nil {
				txn.Python2 = true
			}
			if !yield(txn, err) {
				return
			}
		}
	}
}
