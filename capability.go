package raidstorage

import (
	"context"
	"io"
	"iter"
	"reflect"
	"time"
)

// Undoer is a storage that can undo. Its transactions implement UndoTxn.
type Undoer interface {
	// UndoLog returns the undoable transactions for which match is true (nil: all),
	// newest first, without the first skip and at most limit of them. Packed
	// transactions are not undoable. (ZODB: undoLog, undoInfo.)
	UndoLog(ctx context.Context, skip, limit int, match func(TxnInfo) bool) ([]TxnInfo, error)
}

// UndoTxn is a Txn of an Undoer.
type UndoTxn interface {
	Txn
	// Undo stages the state before transaction tid, blobs included, of all objects
	// that it changed. Several transactions are undone in one by calls for the newest
	// first.
	// Vote returns *UndoError if one of them was changed since, to something else,
	// or if tid is not undoable. (ZODB: undo.)
	Undo(ctx context.Context, tid TID) error
}

// BlobTxn is a Txn of a BlobLoader.
type BlobTxn interface {
	Txn
	// StoreBlob is Store with a file attached to the revision: all that blob
	// yields until io.EOF, read before StoreBlob returns. (ZODB: storeBlob.)
	StoreBlob(ctx context.Context, oid OID, serial TID, data []byte, blob io.Reader) error
}

// BlobLoader is a storage that keeps blobs. Its transactions implement BlobTxn.
type BlobLoader interface {
	// OpenBlob opens the blob of the revision of oid that transaction serial wrote.
	// *NotFoundError if there is none. (ZODB: loadBlob.)
	OpenBlob(ctx context.Context, oid OID, serial TID) (io.ReadCloser, error)
}

// BlobTaker is a BlobLoader that takes blobs before the transactions which store them vote: so
// nobody else waits for the copy of a large one, with a commit lock held.
type BlobTaker interface {
	// TakeBlobs copies the blobs that a transaction is going to store, in this order. It takes
	// no commit lock for long. The answer has one for each, nil where the storage cannot take it
	// before the vote. Until they are released nobody changes what there is to read.
	TakeBlobs(ctx context.Context, blobs []NewBlob) ([]TakenBlob, error)
}

// NewBlob is a blob that no transaction has stored yet.
type NewBlob struct {
	OID   OID
	Bytes *io.SectionReader
	// Path is that of a file with the bytes, empty if it has no name. The storage may give the
	// file another name instead of copying it, and change its permissions and its owner. So no two
	// storages that are to be copies of each other may be given it.
	Path string
}

// Reader reads the blob from its beginning. If the bytes end too early that is an error.
func (b NewBlob) Reader() io.Reader {
	return &spoolReader{spool: &blobSpool{bytes: b.Bytes}}
}

// TakenBlob is a blob that a storage has taken. Its methods may be called from any goroutine.
type TakenBlob interface {
	// Open returns the blob for StoreBlob, or for a Record to restore. A transaction of the
	// storage that has taken it does not copy it again; to others it is a blob as any.
	Open(ctx context.Context) (io.ReadCloser, error)
	// Release removes what belongs to no transaction. It is called when those that store the
	// blob have voted. What a crash leaves is removed when the storage is opened again.
	Release()
}

// BlobsBeside is a storage that keeps its blobs in another place than its log, which may be
// a disk of its own.
type BlobsBeside interface {
	// BlobPlace describes that place; the zero value if the storage has none.
	BlobPlace() BlobPlace
}

// BlobPlace is where a storage keeps its blobs, as it was found when the storage was opened.
type BlobPlace struct {
	ID   string // tells it from all others
	Used bool   // it had been used before
	// Missed says that it had not, although the log has transactions: the disk is another one,
	// or is not mounted. Or there never were blobs.
	Missed bool
}

// Historian is a storage that lists an object's revisions.
type Historian interface {
	// History returns the transactions that wrote oid, newest first, at most limit.
	// *NotFoundError for an unknown oid. (ZODB: history.)
	History(ctx context.Context, oid OID, limit int) ([]TxnInfo, error)
}

// RecordIterator is a storage that lists its current records.
type RecordIterator interface {
	// CurrentRecords yields the current record of each object with oid ≥ from, in
	// oid order, deleted ones left out. Objects changed while it runs are yielded in
	// one of their states. (ZODB: record_iternext.)
	CurrentRecords(ctx context.Context, from OID) iter.Seq2[Record, error]
}

// Referrer is a storage that knows how records refer to objects.
type Referrer interface {
	// RefersTo returns the oids to which a record with this data refers, as a pack follows
	// them. It looks at nothing else, and nothing needs to be open. (ZODB: referencesf.)
	RefersTo(data []byte) ([]OID, error)
}

// LoadStarter is a storage that can begin a load and answer it later, so that nobody
// waits for the answer: a server with many loads under way saves a goroutine for each,
// and the waking of it.
type LoadStarter interface {
	// StartLoad begins what LoadBefore does, without waiting, and tells to the answer
	// later, within a time that the storage bounds. If it returns a LoadSender, the load
	// may be held back until that is called: loads that begin together leave together.
	// False: nothing was begun and to is not called, as the storage would have to wait or
	// has the answer at hand; then LoadBefore will do.
	StartLoad(oid OID, before TID, to LoadAnswer) (held LoadSender, begun bool)
}

// LoadSender sends the loads that StartLoad has begun and held back. Its values can be
// compared: one call is enough for all loads with an equal one.
type LoadSender interface {
	// SendLoads does not wait. It may be called at any time, by any goroutine.
	SendLoads()
}

// LoadAnswer takes the answer of a load that was started. The storage calls it from a
// goroutine that does other work, too: its methods must not wait, nor call the storage.
type LoadAnswer interface {
	// Loaded is called once, perhaps before StartLoad has returned. What it is given is
	// what LoadBefore returns.
	Loaded(rev Revision, err error)
	// Flush is called once or more often after Loaded, perhaps after other answers, when
	// the storage has no more of them at hand: then all are to be passed on.
	Flush()
}

// Notifier is a storage that others may commit to: through another handle, or
// another client of the same server.
type Notifier interface {
	// Subscribe calls notify, one call at a time and in tid order, for each
	// transaction that becomes visible here and was not finished by a Txn of this
	// value, until cancel is called. notify must not wait, nor call the storage or cancel;
	// once cancel has returned it is not called any more. (ZODB: invalidate.)
	Subscribe(notify func(Invalidation)) (cancel func())
}

// Truncater is a storage whose last transactions can be cut off.
type Truncater interface {
	// TruncateAfter removes the transactions after tid, provided that the last one
	// is still last (compare-and-truncate, rule M5); else *TIDOrderError. It keeps
	// them where an operator can find them, if the storage is durable.
	TruncateAfter(ctx context.Context, tid, last TID) error
}

// Flusher is a storage that takes many transactions in a row faster if they need
// not be durable one by one, as in a recovery: those with Meta.Deferred.
type Flusher interface {
	// Flush makes every finished transaction durable. Until then, and until the next
	// transaction that is not deferred has finished, a crash may take back the
	// deferred ones, from some point on: what is left is a beginning of the log.
	Flush(ctx context.Context) error
}

// Sizer is a storage that knows how large it is.
type Sizer interface {
	// Size returns the number of objects and the bytes that the storage takes.
	// (ZODB: __len__, getSize.)
	Size(ctx context.Context) (objects, bytes int64, err error)
}

// RoomTeller is a storage that knows the disks on which it is.
type RoomTeller interface {
	// Room tells how much room the storage takes and has. It asks the disks, and answers
	// as late as they do, whatever ctx says: who must not wait has it asked in the
	// background, as package monitor does. Blobs are counted if countBlobs is true, one by
	// one, until ctx ends.
	Room(ctx context.Context, countBlobs bool) (Room, error)
}

// Room is how much room a storage takes and has, in bytes; -1 for what is not known.
type Room struct {
	Data  int64 // that the records take
	Blobs int64 // that the blobs take
	Free  int64 // that are free to the storage, on the one of its disks that has least left
	Disk  int64 // that this disk has in all
	// Path is where the storage is on this disk; empty if that is not known.
	Path string
	// FreeInodes and Inodes are the free and total inodes of the file system with the fewest
	// free ones, and InodePath is the storage's path on it. Inodes is 0 if it is unknown or
	// the file system has no fixed limit.
	FreeInodes, Inodes int64
	InodePath          string
}

// Checker is a storage that can tell whether it still is what was opened. A mirror asks
// each member every few seconds, so that a loss is noticed before anybody needs the copy.
type Checker interface {
	// Check returns an error if the data can no longer be reached as they were when the
	// storage was opened: the file has another name or none, its disk is gone, the
	// connection was lost, also where there is a new one by now. It really looks, past all
	// caches, and costs next to nothing. It takes no lock that a transaction holds, and
	// returns within a few seconds: work that the storage was asked for and that keeps it
	// from answering is no error. After an error the storage is closed and opened anew.
	Check(ctx context.Context) error
}

// Remote is a storage whose data another process holds. To close it loses nothing; and
// that process has others to serve, and answers nothing while it works at one call. So a
// call that takes long is waited for as long as Check says that there is a reason.
type Remote interface {
	Checker
	// Server returns where that process is, for people.
	Server() string
	// Heard returns when that process last gave a sign of life, which is now while it is at
	// work at what was asked of it through this storage. It must not wait.
	Heard() time.Time
}

// Python2Holder is a storage that can tell which Python wrote its records. Python 3 takes
// the texts in those of Python 2 for something else, so such a database is to be converted,
// or served to Python 2 only.
type Python2Holder interface {
	// Python2 tells whether the records are of Python 2.
	Python2() bool
}

// HoldsPython2 tells whether s is known to hold a database of Python 2.
func HoldsPython2(s Storage) bool {
	h, ok := s.(Python2Holder)
	return ok && h.Python2()
}

// Wrapper is a storage that forwards optional interfaces to others and so has the
// methods of more of them than it can serve. Can and Supports ask it.
type Wrapper interface {
	// Supports tells whether the optional interface can be served now.
	Supports(capability reflect.Type) bool
}

// Supports tells whether s has the optional interface capability.
func Supports(s Storage, capability reflect.Type) bool {
	if w, ok := s.(Wrapper); ok && !w.Supports(capability) {
		return false
	}
	return implements(s, capability)
}

// implements tells whether s has the methods of capability.
func implements(s Storage, capability reflect.Type) bool {
	if capability == reflect.TypeFor[Sizer]() { // a server asks at each commit, and reflect compares the names of all methods
		_, ok := s.(Sizer)
		return ok
	}
	return reflect.TypeOf(s).Implements(capability)
}

// Can returns s as the optional interface C (Undoer, Packer, ...), or an
// *UnsupportedError, which matches errors.ErrUnsupported.
func Can[C any](s Storage) (C, error) {
	capability := reflect.TypeFor[C]()
	if c, ok := s.(C); ok { // so a wrapper alone can say no
		if w, wraps := s.(Wrapper); !wraps || w.Supports(capability) {
			return c, nil
		}
	}
	var none C
	return none, &UnsupportedError{Storage: s.Name(), Capability: capability.Name()}
}

// LoadSerial returns the data of the revision of oid that transaction serial
// wrote, *NotFoundError if there is none. (ZODB: loadSerial.)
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

// Undo stages the undoing of transaction tid, see UndoTxn; *UnsupportedError if
// txn's storage cannot undo.
func Undo(ctx context.Context, txn Txn, tid TID) error {
	u, ok := txn.(UndoTxn)
	if !ok {
		return &UnsupportedError{Capability: "UndoTxn"}
	}
	return u.Undo(ctx, tid)
}

// StoreBlob stages a record with a blob, see BlobTxn; *UnsupportedError if txn's
// storage has no blobs.
func StoreBlob(ctx context.Context, txn Txn, oid OID, serial TID, data []byte, blob io.Reader) error {
	b, ok := txn.(BlobTxn)
	if !ok {
		return &UnsupportedError{Capability: "BlobTxn"}
	}
	return b.StoreBlob(ctx, oid, serial, data, blob)
}
