package storage

import (
	"context"
	"errors"
	"io"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
)

// deletions lets [Update] store an object that has been deleted. The serial of such an object is
// the tid of its deletion, which no load returns, so the caller passes 0 as for a new object.
// The first vote then conflicts, and later attempts substitute the right serial.
type deletions struct {
	s       Storage
	serials map[OID]TID // nil until a conflict has named a deletion
}

// learn records the deletion, if any, with which a new object has conflicted. It reports whether that
// was the first such conflict of the object.
func (d *deletions) learn(ctx context.Context, err error) (first bool) {
	c, ok := errors.AsType[*ConflictError](err)
	if !ok || c.Read != 0 && c.Read != d.serials[c.OID] || !d.isDeletion(ctx, c.OID, c.Committed) {
		return false
	}
	if d.serials == nil {
		d.serials = make(map[OID]TID)
	}
	first = d.serials[c.OID] == 0
	d.serials[c.OID] = c.Committed
	return first
}

// isDeletion reports whether oid is known not to exist after transaction tid. A conflict can name
// a creation that is not visible yet, which must not be overwritten.
func (d *deletions) isDeletion(ctx context.Context, oid OID, tid TID) bool {
	if last, err := d.s.LastTID(ctx); err != nil || last < tid {
		return false
	}
	_, err := d.s.LoadBefore(ctx, oid, tid+1)
	return isNotFound(err)
}

// serial returns the serial with which to store oid. A vote reports only one conflict, so the
// history saves an attempt for each further object.
func (d *deletions) serial(ctx context.Context, oid OID, serial TID) TID {
	if serial != 0 {
		return serial
	}
	if h, err := Can[Historian](d.s); err == nil {
		if infos, _ := h.History(ctx, oid, 1); len(infos) == 1 && d.isDeletion(ctx, oid, infos[0].TID) {
			return infos[0].TID
		}
	}
	return d.serials[oid]
}

// wrap returns txn itself until a deletion has been met.
func (d *deletions) wrap(txn Txn) Txn {
	if d.serials == nil {
		return txn
	}
	return recreatingTxn{TxnForwarder{txn}, d}
}

type recreatingTxn struct {
	TxnForwarder
	deleted *deletions
}

func (t recreatingTxn) Store(ctx context.Context, oid OID, serial TID, data []byte) error {
	return t.Inner.Store(ctx, oid, t.deleted.serial(ctx, oid, serial), data)
}

func (t recreatingTxn) StoreBlob(ctx context.Context, oid OID, serial TID, data []byte, blob io.Reader) error {
	return StoreBlob(ctx, t.Inner, oid, t.deleted.serial(ctx, oid, serial), data, blob)
}

// isNotFound reports whether err says that an object is missing, and is not another error that
// wraps such an answer.
func isNotFound(err error) bool {
	return errtype.Is[*NotFoundError](err) && Classify(err) == ClassAnswer
}
