package storage

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
)

// Tx is a transaction of [View] or [Transact]. It reads from one snapshot of a storage, and sees
// its own changes. It uses the context of that call, is valid only until the function that received
// it returns, and is not safe for concurrent use.
//
// Any error of a method other than a [*NotFoundError] fails the transaction, even if the function
// ignores it. Blobs and undo need the lower-level [Txn]; see [Update].
type Tx struct {
	ctx context.Context
	s   Storage
	tid TID
	err error // why the transaction has failed or ended

	// Both are nil in a View.
	serials map[OID]TID    // of all objects that were accessed; 0 if one is not in the snapshot
	changes map[OID][]byte // nil for a deletion
}

// View runs fn once, in a read-only transaction, and returns its error. The transaction sees every
// commit that completed before the call, and no commit that starts after fn does.
//
// A view takes no lock, and delays neither commits nor packs. If a pack passes the snapshot, a read
// that it may have affected returns an error that wraps a [*ReadConflictError]. A single file or a
// ZEO server can hide such a pack: it keeps no trace of transactions that consist of deletions and
// garbage. The objects that they deleted are then missing.
func View(ctx context.Context, s Storage, fn func(*Tx) error) error {
	return (&Tx{ctx: ctx, s: s}).run(fn)
}

// Transact runs fn in a read-write transaction, commits its changes, and returns the tid. If fn
// returns an error or panics, nothing is committed. If fn changes nothing, nothing is committed
// either, and the tid is that of the snapshot.
//
// Transactions are serializable. They run concurrently, and one commits only if all objects that it
// has accessed are unchanged, including those that it found missing. Otherwise Transact runs fn again
// on a new snapshot, so fn should have no other effects. Retries and errors are as for [Update]: the
// changes are committed at most once, and not at all after an error other than an
// [*OutcomeUnknownError].
func Transact(ctx context.Context, s Storage, meta Meta, fn func(*Tx) error) (TID, error) {
	var tx *Tx
	tid, err := retry(ctx, s, meta, func(txn Txn) (Vote, error) {
		tx = &Tx{ctx: ctx, s: s, serials: make(map[OID]TID), changes: make(map[OID][]byte)}
		if err := tx.run(fn); err != nil {
			return Vote{}, err
		}
		if len(tx.changes) == 0 {
			return Vote{}, errUnchanged
		}
		return tx.vote(txn)
	})
	if err == errUnchanged {
		return tx.tid, nil
	}
	return tid, err
}

var errUnchanged = errors.New("the transaction has no changes")

// run takes the snapshot and calls fn.
func (tx *Tx) run(fn func(*Tx) error) (err error) {
	if tx.tid, err = tx.s.LastTID(tx.ctx); err != nil {
		return err
	}
	defer func() { tx.err = &TxnStateError{Op: "use transaction", State: "ended"} }()
	if err = fn(tx); tx.err != nil && !errors.Is(err, tx.err) { // fn has ignored or replaced it
		return errors.Join(tx.err, err)
	}
	return err
}

// TID returns the last transaction in the snapshot, or 0 if there is none. Pass it to [Follow] to
// receive all later changes.
func (tx *Tx) TID() TID { return tx.tid }

// Get returns a copy of the data of oid, or a [*NotFoundError] if the object does not exist.
func (tx *Tx) Get(oid OID) ([]byte, error) {
	data, changed := tx.changes[oid]
	if !changed {
		data = tx.load(oid)
	}
	switch {
	case tx.err != nil:
		return nil, tx.err
	case data == nil:
		return nil, &NotFoundError{OID: oid}
	}
	return bytes.Clone(data), nil
}

// Put sets the data of oid to a copy of data, and creates the object if it does not exist. Empty
// data causes an [*InvalidError].
func (tx *Tx) Put(oid OID, data []byte) error {
	if tx.writable() && len(data) == 0 {
		tx.err = &InvalidError{Op: "put", Reason: fmt.Sprintf("no data for object %v", oid)}
	}
	return tx.change(oid, bytes.Clone(data))
}

// Create is like [Tx.Put], but allocates a new oid and returns it.
func (tx *Tx) Create(data []byte) (OID, error) {
	for tx.writable() {
		var oids []OID
		if oids, tx.err = tx.s.NewOIDs(tx.ctx, 1); tx.err != nil {
			break
		}
		if _, taken := tx.serials[oids[0]]; !taken { // the storage does not know of this transaction's objects
			tx.serials[oids[0]] = 0
			return oids[0], tx.Put(oids[0], data)
		}
	}
	return 0, tx.err
}

// Delete deletes oid. It does nothing if the object does not exist.
func (tx *Tx) Delete(oid OID) error { return tx.change(oid, nil) }

// writable reports whether tx accepts changes. If not, tx.err is the reason.
func (tx *Tx) writable() bool {
	if tx.err == nil && tx.changes == nil {
		tx.err = &ReadOnlyError{Storage: tx.s.Name(), Reason: "View cannot change objects; use Transact"}
	}
	return tx.err == nil
}

func (tx *Tx) change(oid OID, data []byte) error {
	if _, known := tx.serials[oid]; tx.writable() && !known {
		tx.load(oid)
	}
	switch {
	case tx.err != nil:
	case data == nil && tx.serials[oid] == 0:
		delete(tx.changes, oid)
	default:
		tx.changes[oid] = data
	}
	return tx.err
}

// load returns the data of oid in the snapshot, or nil. It leaves a failure in tx.err.
func (tx *Tx) load(oid OID) []byte {
	if tx.err != nil {
		return nil
	}
	rev, err := tx.s.LoadBefore(tx.ctx, oid, tx.tid+1)
	if isNotFound(err) || err == nil && rev.Next != 0 { // a pack may have removed the right revision
		err = tx.checkNotPacked(oid)
	}
	if tx.err = err; err == nil && tx.serials != nil {
		tx.serials[oid] = rev.Serial
	}
	return rev.Data
}

// checkNotPacked returns a conflict if a pack has passed the snapshot (rule E2).
func (tx *Tx) checkNotPacked(oid OID) error {
	last, err := tx.s.LastTID(tx.ctx)
	if err != nil || last <= tx.tid || tx.tid == 0 {
		return err
	}
	for next, err := range tx.s.Iterate(tx.ctx, tx.tid+1, last) {
		if err != nil || next.Status != StatusPacked {
			return err
		}
		break
	}
	return fmt.Errorf("a pack has removed the snapshot: %w", &ReadConflictError{OID: oid, Read: tx.tid, Committed: last})
}

// vote stages the changes in txn and votes. It succeeds only if everything that tx has seen is still
// current.
func (tx *Tx) vote(txn Txn) (Vote, error) {
	var missing []OID
	for _, oid := range slices.Sorted(maps.Keys(tx.serials)) {
		var err error
		serial := tx.serials[oid]
		data, changed := tx.changes[oid]
		if serial != 0 { // even before a Store, which accepts any serial once a pack has removed the object
			err = txn.CheckCurrent(tx.ctx, oid, serial)
		}
		switch {
		case err != nil:
		case data != nil:
			err = txn.Store(tx.ctx, oid, serial, data)
		case changed:
			err = txn.Delete(tx.ctx, oid, serial)
		case serial == 0:
			missing = append(missing, oid)
		}
		if err != nil {
			return Vote{}, tx.asConflict(err)
		}
	}
	vote, err := txn.Vote(tx.ctx)
	if err != nil {
		return Vote{}, tx.asConflict(err)
	}
	if len(missing) > 0 && vote.Last != tx.tid {
		err = tx.checkMissing(missing, vote.Last)
	}
	return vote, err
}

// asConflict converts the error for an object that was deleted after the snapshot.
func (tx *Tx) asConflict(err error) error {
	if gone, ok := errors.AsType[*NotFoundError](err); ok && isNotFound(err) {
		return fmt.Errorf("%v: %w", err, &ReadConflictError{OID: gone.OID, Read: tx.serials[gone.OID]})
	}
	return err
}

// checkMissing returns a conflict unless oids are still missing at last, the end of the log. A Txn
// cannot stage that check, so it is made between the vote and the finish, under the commit lock.
func (tx *Tx) checkMissing(oids []OID, last TID) error {
	visible, err := tx.s.LastTID(tx.ctx)
	if err != nil {
		return err
	}
	if visible < last { // the loads could miss a creation
		return &ReadConflictError{OID: oids[0], Committed: last}
	}
	for _, oid := range oids {
		if rev, err := tx.s.LoadBefore(tx.ctx, oid, last+1); err == nil {
			return &ReadConflictError{OID: oid, Committed: rev.Serial}
		} else if !isNotFound(err) {
			return err
		}
	}
	return nil
}
