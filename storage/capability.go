package storage

import (
	"context"
	"io"
	"iter"
	"reflect"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/readers"
)

// Undoer is a storage that can undo transactions. Its transactions implement [UndoTxn].
type Undoer interface {
	// UndoLog returns the undoable transactions for which match returns true, newest first.
	// It skips the first skip matches and returns at most limit. A nil match selects all
	// transactions. Packed transactions are not undoable. (ZODB: undoLog, undoInfo.)
	UndoLog(ctx context.Context, skip, limit int, match func(TxnInfo) bool) ([]TxnInfo, error)
}

// UndoTxn is a transaction of an [Undoer].
type UndoTxn interface {
	Txn
	// Undo stages, for every object that transaction tid changed, the state before that
	// transaction, including blobs. To undo several transactions at once, call Undo for
	// each, newest first.
	//
	// Vote returns an [*UndoError] if one of the objects has since been changed to a
	// different state, or if tid is not undoable. (ZODB: undo.)
	Undo(ctx context.Context, tid TID) error
}

// BlobTxn is a transaction of a [BlobLoader].
type BlobTxn interface {
	Txn
	// StoreBlob is like [Txn.Store], but attaches a file to the revision. It reads blob
	// until io.EOF before it returns. (ZODB: storeBlob.)
	StoreBlob(ctx context.Context, oid OID, serial TID, data []byte, blob io.Reader) error
}

// BlobLoader is a storage that stores blobs. Its transactions implement [BlobTxn].
type BlobLoader interface {
	// OpenBlob opens the blob of the revision of oid that transaction serial wrote. It
	// returns a [*NotFoundError] if there is no such blob. A mirror limits the silence of this call and
	// of each read, so a storage that downloads the whole blob first calls [StillOpening] meanwhile.
	// If the result is an [io.Seeker], the blob extends from its position to its end. (ZODB: loadBlob.)
	OpenBlob(ctx context.Context, oid OID, serial TID) (io.ReadCloser, error)
}

// BlobTaker is a [BlobLoader] that can stage blobs before their transaction votes. A large
// blob is then copied without the commit lock, and does not block other transactions.
type BlobTaker interface {
	// TakeBlobs copies the blobs that a transaction is going to store, in the given order.
	// It holds commit locks only briefly, if at all. The result has one element per blob,
	// which is nil if the storage cannot stage that blob before the vote. The contents of
	// the blobs must not change until they are released.
	TakeBlobs(ctx context.Context, blobs []NewBlob) ([]TakenBlob, error)
}

// NewBlob is a blob that no transaction has stored yet.
type NewBlob struct {
	OID   OID
	Bytes *io.SectionReader
	// Path is the path of a file that holds the bytes, or empty if the file has no name. The
	// storage may link the file instead of copying it, and may change its permissions and
	// owner. The same path must therefore not be passed to two storages that are replicas of
	// each other.
	Path string
}

// Reader returns a reader of the blob from its start. The reader returns an error if the
// data ends prematurely.
func (b NewBlob) Reader() io.Reader {
	return &readers.Spooled{Bytes: b.Bytes}
}

// TakenBlob is a blob that a [BlobTaker] has staged. Its methods may be called from any
// goroutine.
type TakenBlob interface {
	// Open returns a reader of the blob, for [BlobTxn.StoreBlob] or for a [Record] to
	// restore. A transaction of the storage that staged the blob does not copy it again.
	// Other storages treat it as an ordinary blob.
	Open(ctx context.Context) (io.ReadCloser, error)
	// Release removes the staged data that belongs to no transaction. Call it after the
	// transactions that store the blob have voted. Data left by a crash is removed when the
	// storage is next opened.
	Release()
}

// BlobsBeside is a storage that keeps its blobs in a location separate from its log,
// possibly on another disk.
type BlobsBeside interface {
	// BlobPlace describes the blob location. It returns the zero value if the storage has
	// none.
	BlobPlace() BlobPlace
}

// BlobPlace describes a storage's blob location, as found when the storage was opened.
type BlobPlace struct {
	ID   string // uniquely identifies the location
	Used bool   // the location had been used before
	// Missed reports that the location was unused although the log has transactions. Either
	// the disk was replaced or is not mounted, or the database never had blobs.
	Missed bool
}

// Historian is a storage that lists an object's revisions.
type Historian interface {
	// History returns at most limit transactions that wrote oid, newest first. It returns a
	// [*NotFoundError] for an unknown oid. limit must be positive; math.MaxInt lists all
	// revisions. (ZODB: history.)
	History(ctx context.Context, oid OID, limit int) ([]TxnInfo, error)
}

// RecordIterator is a storage that lists its current records.
type RecordIterator interface {
	// CurrentRecords yields the current record of each object with oid ≥ from, in oid order,
	// and omits deleted objects. An object that changes during the iteration is yielded in
	// one of its states. (ZODB: record_iternext.)
	CurrentRecords(ctx context.Context, from OID) iter.Seq2[Record, error]
}

// Referrer is a storage that can extract the object references from a record.
type Referrer interface {
	// RefersTo returns the oids that a record with this data references, which are the
	// references that a pack follows. It examines only data, and does not require the
	// storage to be open. (ZODB: referencesf.)
	RefersTo(data []byte) ([]OID, error)
}

// LoadStarter is a storage that supports asynchronous loads. A server with many concurrent
// loads uses it to avoid blocking and waking a goroutine for each load.
type LoadStarter interface {
	// StartLoad starts the equivalent of [Storage.LoadBefore] without blocking. The storage
	// delivers the result to the [LoadAnswer] later, within a time limit that it enforces.
	// If held is not nil, the load may be delayed until held.SendLoads is called, so that
	// loads can be sent in batches.
	//
	// If the storage would have to block, or already has the result, begun is false: no load
	// was started, the LoadAnswer is not called, and the caller should use LoadBefore.
	StartLoad(oid OID, before TID, to LoadAnswer) (held LoadSender, begun bool)
}

// LoadSender sends the loads that [LoadStarter.StartLoad] has delayed. LoadSender values are
// comparable, and one call covers all loads that returned an equal value.
type LoadSender interface {
	// SendLoads sends the delayed loads without blocking. It may be called at any time, from
	// any goroutine.
	SendLoads()
}

// LoadAnswer receives the result of an asynchronous load. The storage calls it from a
// goroutine that also does other work, so its methods must not block or call the storage.
type LoadAnswer interface {
	// Loaded receives what [Storage.LoadBefore] would return. It is called once, possibly
	// before StartLoad returns.
	Loaded(rev Revision, err error)
	// Flush signals that the storage has no more results ready, and that all buffered
	// results should be passed on. It is called at least once after Loaded, possibly after
	// other results have been delivered.
	Flush()
}

// Notifier is a storage that reports commits by other writers, such as another handle or
// another client of the same server.
type Notifier interface {
	// Subscribe calls notify for each transaction that becomes visible in this storage and
	// was not finished by one of this value's own transactions. Calls are made one at a
	// time, in tid order. notify must not block, call the storage or call cancel. After
	// cancel returns, notify is not called again. (ZODB: invalidate.)
	Subscribe(notify func(Invalidation)) (cancel func())
}

// Truncater is a storage whose log can be truncated.
type Truncater interface {
	// TruncateAfter removes the transactions after tid, provided that the log still ends at
	// last. Otherwise it returns a [*TIDOrderError], so that a delayed truncation cannot
	// remove newer transactions. A durable storage saves the removed transactions where an
	// operator can find them.
	TruncateAfter(ctx context.Context, tid, last TID) error
}

// Flusher is a storage that can defer fsync for transactions that set [Meta.Deferred]. This
// speeds up bulk writes, such as a resync, in which transactions need not be durable one by
// one.
type Flusher interface {
	// Flush makes every finished transaction durable. Until Flush is called or a transaction
	// that is not deferred finishes, a crash may lose deferred transactions. What remains is
	// always a prefix of the log.
	Flush(ctx context.Context) error
}

// Sizer is a storage that reports its size.
type Sizer interface {
	// Size returns the number of objects and the size of the storage in bytes.
	// (ZODB: __len__, getSize.)
	Size(ctx context.Context) (objects, bytes int64, err error)
}

// RoomTeller is a storage that reports its disk usage and free space.
type RoomTeller interface {
	// Room returns the storage's disk usage and free space. It queries the disks and blocks
	// until they respond, regardless of ctx. A caller that must not block should call it in
	// the background, as package monitor does. If countBlobs is true, Room adds up the blob
	// files one by one, and stops when ctx is done.
	Room(ctx context.Context, countBlobs bool) (Room, error)
}

// Room is a storage's disk usage and free space, in bytes. Unknown values are -1.
type Room struct {
	Data  int64 // space used by records
	Blobs int64 // space used by blobs
	Free  int64 // space available to the storage on its disk with the least free space
	Disk  int64 // total size of that disk
	// Path is the storage's path on that disk, or empty if it is unknown.
	Path string
	// PackSpace is the space available to the file that a pack writes: the free space on its disk,
	// and what the pack deletes first. If it is 0, Free applies.
	PackSpace int64
	// FreeInodes and Inodes are the free and total inodes of the file system with the fewest
	// free ones, and InodePath is the storage's path on it. Inodes is 0 if it is unknown or
	// the file system has no fixed limit.
	FreeInodes, Inodes int64
	InodePath          string
	// OldFiles lists the storage's old files. It is nil if they are unknown, and must not be modified.
	OldFiles *[]OldFile `json:",omitempty"`
	// PackWarning describes what the last pack since the storage was opened has left to the operator, such as blob
	// files without a record. It is usually empty.
	PackWarning string `json:",omitempty"`
	// PackWarningIsRoutine means that PackWarning needs no action, as with the blob files that a crash has left.
	PackWarningIsRoutine bool `json:",omitempty"`
	// PackedBlobs is the size of the blobs that packs have removed since the storage was opened.
	// RetainedBlobs is the part that they have moved to the old files instead of deleting it.
	PackedBlobs, RetainedBlobs int64 `json:",omitempty"`
}

// OldFile is a file or directory that can still hold data which a storage has lost to a pack, a restore
// or a repair.
type OldFile struct {
	// Kind is "before the last pack", "saved history", "staged restore" or "set aside". More may be added.
	Kind string `json:"kind"`
	Path string `json:"path"`
	// Bytes is the size, or -1 if it is unknown. It includes hard links to blobs that are in use.
	Bytes    int64     `json:"bytes"`
	AtLeast  bool      `json:"at_least,omitempty"` // a directory has not been measured completely
	Modified time.Time `json:"modified,omitzero"`
}

// Checker is a storage with a health check. A mirror checks each backend every few seconds,
// so that it detects a lost replica before the replica is needed.
type Checker interface {
	// Check returns an error if the data is no longer reachable as it was when the storage
	// was opened: the file was renamed or removed, its disk is gone, or the connection was
	// lost, even if it has since been reestablished. After an error, the mirror closes and
	// reopens the storage.
	//
	// Check must bypass all caches, be very cheap, take no lock that a transaction holds,
	// and return within a few seconds. It is not an error if the storage cannot respond
	// because it is busy with work that was requested from it.
	Check(ctx context.Context) error
}

// Remote is a storage whose data is held by another process. Closing it loses no data. The
// process also serves other clients, and does not respond while it works on a call, so a
// mirror keeps waiting for a slow call as long as Check indicates that the delay is
// justified.
type Remote interface {
	Checker
	// Server returns the address of the process, for display.
	Server() string
	// Heard returns the time of the last contact with the process. While the process works
	// on a request made through this storage, that is the current time. Heard must not
	// block.
	Heard() time.Time
}

// Python2Holder is a storage that can report which Python version wrote its records. Python
// 3 misinterprets the strings in Python 2 records, so such a database must be converted, or
// served only to Python 2 clients.
type Python2Holder interface {
	// Python2 reports whether the records were written by Python 2.
	Python2() bool
}

// HoldsPython2 reports whether s is known to hold a Python 2 database.
func HoldsPython2(s Storage) bool {
	h, ok := s.(Python2Holder)
	return ok && h.Python2()
}

// Wrapper is a storage that forwards optional interfaces to other storages, and so may have
// the methods of interfaces that it cannot serve. [Can] and [Supports] consult it.
type Wrapper interface {
	// Supports reports whether the storage can currently serve the given optional interface.
	Supports(capability reflect.Type) bool
}

// Supports reports whether s supports the optional interface capability.
func Supports(s Storage, capability reflect.Type) bool {
	if w, ok := s.(Wrapper); ok && !w.Supports(capability) {
		return false
	}
	// A server asks for Sizer at each commit, and Implements is slow.
	if capability == reflect.TypeFor[Sizer]() {
		_, ok := s.(Sizer)
		return ok
	}
	return reflect.TypeOf(s).Implements(capability)
}

// Can returns s as the optional interface C, such as [Undoer] or [Packer]. If s does not
// support C, Can returns an [*UnsupportedError], which matches [errors.ErrUnsupported].
func Can[C any](s Storage) (C, error) {
	capability := reflect.TypeFor[C]()
	if c, ok := s.(C); ok { // only a wrapper can decline
		if w, wraps := s.(Wrapper); !wraps || w.Supports(capability) {
			return c, nil
		}
	}
	var none C
	return none, &UnsupportedError{Storage: s.Name(), Capability: capability.Name()}
}

// LoadSerial returns the data of the revision of oid that transaction serial wrote. It
// returns a [*NotFoundError] if there is no such revision. (ZODB: loadSerial.)
func LoadSerial(ctx context.Context, s Storage, oid OID, serial TID) ([]byte, error) {
	rev, err := s.LoadBefore(ctx, oid, serial+1)
	if err != nil {
		return nil, err
	}
	if rev.Serial != serial {
		return nil, &NotFoundError{OID: oid, Serial: serial}
	}
	return rev.Data, nil
}

// Undo stages an undo of transaction tid in txn; see [UndoTxn]. It returns an
// [*UnsupportedError] if txn's storage does not support undo.
func Undo(ctx context.Context, txn Txn, tid TID) error {
	u, ok := txn.(UndoTxn)
	if !ok {
		return &UnsupportedError{Capability: "UndoTxn"}
	}
	return u.Undo(ctx, tid)
}

// StoreBlob stages a record with a blob in txn; see [BlobTxn]. It returns an
// [*UnsupportedError] if txn's storage does not support blobs.
func StoreBlob(ctx context.Context, txn Txn, oid OID, serial TID, data []byte, blob io.Reader) error {
	b, ok := txn.(BlobTxn)
	if !ok {
		return &UnsupportedError{Capability: "BlobTxn"}
	}
	return b.StoreBlob(ctx, oid, serial, data, blob)
}
