package storage

import "github.com/zeoraid/raidstorage/internal/base/opening"

// privateAPI is the result of opening.Private[*Tx]. It serves a layer that caches objects and defers its writes.
type privateAPI struct{}

type privateLink = opening.Link[privateAPI]

// attachment is what such a layer keeps for one run of a transaction's function.
type attachment interface {
	// Flush is called once, after the function has succeeded. It may use the Tx, and its error fails the transaction.
	Flush() error
}

// Attached returns the attachment of tx, which the first call creates. There is one slot, so all callers use the same T.
func (privateAPI) Attached[T attachment](tx *Tx, create func(*Tx) T) T {
	if tx.attached == nil {
		tx.attached = create(tx)
	}
	return tx.attached.(T)
}

// Peek is like [Tx.Get], but does not copy. The caller may retain the data, and must not modify it.
func (privateAPI) Peek(tx *Tx, oid OID) ([]byte, error) {
	rev, err := tx.read(oid)
	return rev.Data, err
}

// Check returns the error with which tx has failed or ended. With write, it fails a view as [Tx.Put] does.
func (privateAPI) Check(tx *Tx, write bool) error {
	if write {
		tx.writable()
	}
	return tx.err
}
