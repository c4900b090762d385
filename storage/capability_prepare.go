package storage

import "context"

// Preparer is a storage that can commit to the result of a vote without holding its commit lock,
// so that a slow committer does not delay the others. Its transactions implement [PrepareTxn].
type Preparer interface {
	// CanPrepare reports whether [PrepareTxn.Prepare] is currently worth trying. It does not block.
	CanPrepare() bool
}

// PrepareTxn is a transaction of a [Preparer].
type PrepareTxn interface {
	Txn
	// Prepare validates the staged changes and reserves all that they need. If it returns true,
	// nothing more can be staged, and Vote and Finish fail only because of a fault that occurs
	// later. Until the caller ends the transaction, other prepared transactions can commit, and
	// everything else that needs the commit lock waits. Vote determines the position in the log,
	// and Finish must follow it without delay.
	//
	// If Prepare returns false, nothing has changed, and Vote decides as usual. That is the result
	// for a conflict, too. An error ends the transaction.
	Prepare(ctx context.Context) (bool, error)
}

// Reserver is a backend on which a mirror can prepare transactions.
type Reserver interface {
	// Reserve waits for the commit lock and holds it briefly. It checks the plans as Vote would,
	// proves that the storage is writable, and allocates size bytes after the end of the log.
	// Afterwards, transactions of that total size do not fail for lack of space. Reservations
	// overlap and do not add up. A transaction without blobs is smaller than its data, its metadata,
	// and [RecordOverhead] for each record and four times for itself.
	//
	// voter is the storage on which the transactions will vote. If it wraps this storage, it
	// might reject what this storage accepts, and Reserve returns an [*UnsupportedError]. That
	// error is final: the caller does not try again until it has reopened the storage.
	Reserve(ctx context.Context, voter Storage, plans []Plan, size int64) (Reservation, error)
}

// RecordOverhead is an upper bound on the bytes that a [Reserver] adds to the data of a record.
const RecordOverhead = 128

// Plan is a transaction's intent to store or check one object.
type Plan struct {
	OID    OID
	Serial TID  // the serial passed to Store or CheckCurrent
	Check  bool // true for CheckCurrent, false for Store
}

// Reservation is the result of [Reserver.Reserve].
type Reservation struct {
	// Rejected lists the objects whose plans Vote might not accept.
	Rejected []OID
	// Last is the end of the log against which the plans were checked, like [Vote.Last].
	Last TID
	// Release must be called once, when no transaction relies on the reservation any more. It does
	// not block.
	Release func()
}
