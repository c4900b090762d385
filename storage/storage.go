package storage

import (
	"context"
	"io"
	"iter"
)

// Storage is a transactional, multi-version store of object records, the equivalent of
// ZODB's IStorage. Every backend and every mirror implements it. Use [Can] to obtain an
// optional interface: [Undoer], [Historian], [Packer], [GarbageFinder], [StagedPacker],
// [KeptFinder], [PackEstimator], [BlobLoader], [BlobTaker], [Notifier], [Truncater],
// [Sizer], [RoomTeller], [RecordIterator], [Referrer], [LoadStarter] or [Checker].
//
// All methods are safe for concurrent use. When its context is done, a method promptly
// returns the context's error, and leaves no lock held and no goroutine running. There are
// two special cases: [Txn.Abort] releases its lock regardless, and [Txn.Finish] remains
// atomic. A context applies to one call, so a transaction outlives the contexts that were
// used to begin it, stage its changes and vote.
//
// After Close, every method returns [ErrClosed]. A read-only storage returns a
// [*ReadOnlyError] from NewOIDs and Begin. Any error of a type that the method does not
// document is a failure of the storage itself, such as an I/O error; see [Classify].
type Storage interface {
	// Name returns the display name of the storage, such as the path of a file or the
	// address of a server.
	Name() string

	// LoadBefore returns the latest revision of oid whose serial is strictly less than
	// before. Pass [MaxTID] to load the current revision. Only complete, finished
	// transactions are visible. The caller may retain [Revision.Data], but must not modify
	// it.
	//
	// LoadBefore returns a [*NotFoundError] if there is no such revision, or if that
	// revision deletes the object or undoes its creation. (ZODB: loadBefore, load.)
	LoadBefore(ctx context.Context, oid OID, before TID) (Revision, error)

	// LastTID returns the tid of the last finished transaction, or 0 if there is none. The
	// result does not change while a voted [Txn] holds the commit lock.
	// (ZODB: lastTransaction.)
	LastTID(ctx context.Context) (TID, error)

	// NewOIDs allocates n ≥ 1 oids and returns them in ascending order. Each is nonzero and
	// has not been returned before since the storage was opened. Each is also greater than
	// every stored oid, except for stored oids above [MaxGivenOID], which allocation never
	// reaches. (ZODB: new_oid.)
	NewOIDs(ctx context.Context, n int) ([]OID, error)

	// Begin starts a transaction. It takes no lock, so other transactions may begin while
	// this one is open. The storage retains the slices in meta until the transaction ends.
	//
	// If meta.TID is 0, the storage chooses a tid later than its last tid at the vote. Any
	// other value is used unchanged, and must be later than the storage's last tid at the
	// vote; otherwise Vote returns a [*TIDOrderError].
	//
	// Begin returns an [*InvalidError] if User, Description or Extension exceeds
	// [MaxMetaBytes], if the status is unknown, or if [CheckGivenTID] rejects the tid.
	// (ZODB: tpc_begin.)
	Begin(ctx context.Context, meta Meta) (Txn, error)

	// Iterate yields the finished transactions with from ≤ tid ≤ through, in tid order.
	// Transactions that finish during the iteration may be omitted. The iteration stops
	// after an error. A [Transaction] and the records that it yields are valid only until
	// the next transaction is yielded, but the Data slices may be retained.
	//
	// If a pack overtakes the iteration, it continues in the old log, continues with
	// transactions that have [StatusPacked], or fails. A transaction with another status
	// never lacks records.
	// (ZODB: iterator.)
	Iterate(ctx context.Context, from, through TID) iter.Seq2[*Transaction, error]

	// Close releases the storage. It ends all open transactions, aborting any that has
	// voted, and waits for calls in progress. It returns the first error from its final
	// writes. Close is idempotent.
	Close() error
}

// Txn is a transaction. It belongs to one caller and is not safe for concurrent use.
//
// Changes are staged first. Vote then checks them under the storage's commit lock, in the
// order in which they were staged. A staging method may already return an error that does
// not depend on the storage's contents (an [*InvalidError]), or that it can detect
// immediately. If an oid is changed more than once, the last change wins, and the log holds only
// its record. The storage may retain data slices indefinitely, so the caller must not modify them
// afterwards. The functions [Undo] and [StoreBlob] stage changes that only some storages support.
//
// Abort is always safe to call, even repeatedly or after Finish, when it has no effect.
// After the transaction has ended, the other methods return a [*TxnStateError].
type Txn interface {
	// Store stages a new revision of oid. serial is the revision that the caller read, or 0
	// for a new object. If the object's current serial differs at the vote, Vote returns a
	// [*ConflictError]. The serial of a deleted object is the tid of its deletion. An oid
	// that the storage does not know is stored regardless of serial.
	//
	// Empty data, or a new object whose oid [CheckStoredOID] rejects, causes an
	// [*InvalidError].
	Store(ctx context.Context, oid OID, serial TID, data []byte) error

	// Delete stages the deletion of oid, for external garbage collection. Older revisions
	// remain loadable. Vote returns a [*ConflictError] if serial is not current, and a
	// [*NotFoundError] if the object never existed. A deleted object may be deleted again.
	// (ZODB: deleteObject.)
	Delete(ctx context.Context, oid OID, serial TID) error

	// CheckCurrent stages a check that serial is the current serial of oid. Vote returns a
	// [*ReadConflictError] if it is not, and a [*NotFoundError] if the object does not
	// exist. (ZODB: checkCurrentSerialInTransaction.)
	CheckCurrent(ctx context.Context, oid OID, serial TID) error

	// Restore stages a record exactly as another storage's Iterate yielded it, including its
	// blob, without conflict checks. It is used for resync and conversion. Nil Data is a
	// deletion or an undone creation. DataTID is kept as a back pointer if this storage has
	// that transaction with the same data. Otherwise DataTID is ignored and the data is
	// stored again.
	//
	// If record.TID is not the tid that was passed to Begin, the error is an
	// [*InvalidError]. A blob in a storage without blob support causes an
	// [*UnsupportedError].
	Restore(ctx context.Context, record Record) error

	// Vote waits for the storage's commit lock, and then checks and prepares all staged
	// changes, so that Finish can fail only because of a disk failure or a lost connection.
	// The lock is held until Finish or Abort.
	//
	// An error ends the transaction and releases the lock. In addition to the errors
	// documented for the staging methods, Vote may return an [*UndoError] or a
	// [*TIDOrderError].
	Vote(ctx context.Context) (Vote, error)

	// Finish atomically makes the voted transaction durable and visible, and returns its
	// tid. It returns a [*TxnStateError] if there was no successful Vote. After any other
	// error the outcome is unknown: after a restart, the transaction is either complete or
	// absent.
	Finish(ctx context.Context) (TID, error)

	// Abort discards the transaction and releases the commit lock.
	Abort(ctx context.Context) error
}

// FinishStarter is a [Txn] that can finish in two steps, so that other transactions can vote
// while it is being written to disk. A mirror pipelines its commits if the transactions of
// its backends implement FinishStarter.
type FinishStarter interface {
	Txn
	// StartFinish is called instead of Finish. It makes the voted transaction the next one
	// in the log, releases the commit lock, and returns without waiting for the disk. Later
	// votes treat the transaction as committed, so [Vote.Last] may be its tid. An error has
	// the same meaning as an error from [Txn.Finish].
	//
	// The caller must call wait once, from any goroutine. wait returns when the transaction
	// is durable; the transaction becomes visible atomically, no later than that. If wait
	// fails, the outcome is unknown, and all finishes that were started later fail too.
	// Canceling ctx only stops the waiting.
	//
	// Even after a crash, a transaction is in the log only if all transactions whose finish
	// started earlier are. [Storage.Close] waits for started finishes.
	StartFinish(ctx context.Context) (wait func(ctx context.Context) error, err error)
}

// FinishSender is a [Txn] of a remote storage that lets the next transaction vote without
// waiting for the reply to Finish. Copying a log then costs one round trip per transaction
// instead of two. Unlike [FinishStarter], it does not make commits overlap.
type FinishSender interface {
	Txn
	// SendFinish is called instead of Finish. It sends the finish request and returns, after
	// which the storage's next transaction may vote. That vote fails if this transaction was
	// rejected or its outcome is unknown. Otherwise its [Vote.Last] is this transaction's
	// tid. An error has the same meaning as an error from [Txn.Finish].
	//
	// The caller must call wait once, from any goroutine. wait returns when the transaction
	// has finished, or returns the error that Finish would have returned.
	SendFinish(ctx context.Context) (wait func(ctx context.Context) error, err error)
}

// MaxMetaBytes is the maximum length in bytes of each of the User, Description and Extension
// fields of [Meta]. A FileStorage transaction header stores these lengths in 16 bits.
const MaxMetaBytes = 1<<16 - 1

// TxnStatus is the status of a transaction in the log.
type TxnStatus byte

const (
	// StatusNormal is a transaction that may be undone.
	StatusNormal TxnStatus = ' '
	// StatusPacked is a transaction that a pack has processed. It cannot be undone.
	StatusPacked TxnStatus = 'p'
)

// Meta is a transaction's metadata.
type Meta struct {
	TID         TID       // set in a transaction that is read; leave it 0 to commit, unless you copy a log
	Status      TxnStatus // 0 means StatusNormal
	User        []byte    // the author; at most [MaxMetaBytes]
	Description []byte    // the reason for the change, with the same limit
	// Extension is a pickled dictionary of additional metadata, or empty if there is none.
	Extension []byte
	// Deferred allows Finish on a [Flusher] to return before the transaction is durable.
	// Other storages ignore it, and callers should not set it for them. It is not stored in
	// the log.
	Deferred bool
	// StepsBack indicates that the transaction comes from a log in which it may follow later
	// tids, which happens after a clock error. Iterate sets it. A storage that can hold such
	// a log then accepts a tid that is not later than its last tid. Other storages return a
	// [*TIDOrderError] as usual. It is not stored in the log.
	StepsBack bool
	// Python2 indicates that the transaction comes from a Python 2 database. Iterate sets
	// it. The first transaction of a [Python2Holder] determines which kind of database the
	// storage holds. It is not stored in the log.
	Python2 bool
}

// Vote is the result of a successful [Txn.Vote].
type Vote struct {
	// Changed lists, in ascending order, the oids whose data the storage generated itself,
	// that is, the objects changed by an undo.
	Changed []OID
	// Last is the storage's last tid, read under the commit lock.
	Last TID
	// TID is the tid that Finish will return, or 0 if the storage does not know it yet.
	TID TID
}

// Revision is one version of an object.
type Revision struct {
	Data   []byte
	Serial TID // the transaction that wrote it
	Next   TID // the transaction that replaced it, 0 if it is current
}

// Transaction is a committed transaction, as stored in the log.
type Transaction struct {
	Meta
	Size int64 // size in the log in bytes, or 0 if unknown
	// Records yields the transaction's records in log order. It may be ranged over
	// more than once while the Transaction is valid.
	Records iter.Seq2[Record, error]
}

// Record is one object's part of a transaction.
type Record struct {
	OID OID
	TID TID
	// Data is nil for a deletion or an undone creation. Otherwise it is the full data, even
	// if the storage holds only a back pointer to an earlier record.
	Data []byte
	// DataTID is the earlier transaction whose data an undo or copy reuses, or 0 if the
	// record has its own data.
	DataTID TID
	// OpenBlob opens the record's blob. It is nil if the record has no blob.
	OpenBlob func(context.Context) (io.ReadCloser, error)
}

// Invalidation reports that a transaction became visible. OIDs lists each object that it
// changed once.
type Invalidation struct {
	TID  TID
	OIDs []OID
}

// TxnInfo describes a transaction in an undo log or an object's history.
type TxnInfo struct {
	Meta
	// Size is a size in bytes. In an undo log, it is the size of the transaction in the
	// file, without the 8 trailing bytes. In a history, it is the size of the object's data
	// in that transaction, or 0 for a deletion or for an undo that points to earlier data.
	// (ZODB: size.)
	Size int64
}
