package storage

import (
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/base/txlink"
)

// privateAPI is the result of opening.Private[*Tx].
type privateAPI struct{}

type privateLink = opening.Link[privateAPI]

// attachment is what a layer that caches objects and defers its writes keeps for one run of a transaction's function.
type attachment interface {
	// Flush is called once, after the function has succeeded. It may use the Tx, and its error fails the transaction.
	Flush() error
}

// Attached returns the attachment of tx, and the error with which tx has failed or ended. With write, it fails a view as
// [Tx.Put] does. The first call creates the attachment, from the value that all transactions of the storage share.
// There is one slot for each, so all callers use the same T and S; see [txlink.Shared].
func (privateAPI) Attached[T attachment, S any](tx *Tx, write bool, create func(*Tx, *S, peekFunc) T) (T, error) {
	if tx.attached == nil {
		tx.attached = create(tx, txlink.Shared[S](tx.link), (*Tx).peek)
	}
	if write {
		tx.writable()
	}
	return tx.attached.(T), tx.err
}

// peekFunc is like [Tx.Get], but does not copy. Only an attachment gets it. That may retain the data, and must not modify it.
type peekFunc = func(*Tx, OID) ([]byte, error)

func (tx *Tx) peek(oid OID) ([]byte, error) {
	if tx.sharing == nil {
		tx.sharing = tx.ctx
		if txlink.Copies(tx.link, tx.s) { // otherwise a wrapper or a codec sees the data
			tx.sharing = loadhint.Shared(tx.ctx)
		}
	}
	rev, err := tx.read(tx.sharing, oid)
	return rev.Data, err
}
