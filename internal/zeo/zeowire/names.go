package zeowire

// maxName limits the length of a method name.
const maxName = 255

// The methods that clients call.
const (
	Register            = "register"
	GetInfo             = "get_info"
	LastTransaction     = "lastTransaction"
	GetInvalidations    = "getInvalidations"
	NewOIDs             = "new_oids"
	NewOID              = "new_oid"
	Pack                = "pack"
	LoadBefore          = "loadBefore"
	LoadSerial          = "loadSerial"
	GetTID              = "getTid"
	StoreA              = "storea"
	CheckCurrentSerial  = "checkCurrentSerialInTransaction"
	DeleteObject        = "deleteObject"
	RestoreA            = "restorea"
	StoreBlobStart      = "storeBlobStart"
	StoreBlobChunk      = "storeBlobChunk"
	StoreBlobEnd        = "storeBlobEnd"
	StoreBlobShared     = "storeBlobShared"
	TPCBegin            = "tpc_begin"
	Vote                = "vote"
	TPCFinish           = "tpc_finish"
	TPCAbort            = "tpc_abort"
	History             = "history"
	RecordIternext      = "record_iternext"
	SendBlob            = "sendBlob"
	UndoA               = "undoa"
	UndoLog             = "undoLog"
	UndoInfo            = "undoInfo"
	IteratorStart       = "iterator_start"
	IteratorNext        = "iterator_next"
	IteratorRecordStart = "iterator_record_start"
	IteratorRecordNext  = "iterator_record_next"
	IteratorGC          = "iterator_gc"
	ServerStatus        = "server_status"
	SetClientLabel      = "set_client_label"
	Ping                = "ping"
)

// The methods that servers call. All are asynchronous.
const (
	InvalidateTransaction = "invalidateTransaction"
	Info                  = "info"
	ReceiveBlobStart      = "receiveBlobStart"
	ReceiveBlobChunk      = "receiveBlobChunk"
	ReceiveBlobStop       = "receiveBlobStop"
)

// methodName converts name to a string. It returns a constant for frequent names, so that loads and
// commits do not allocate.
func methodName(name []byte) string {
	for _, s := range [...]string{
		Reply, LoadBefore, StoreA, TPCBegin, Vote, TPCFinish, TPCAbort, InvalidateTransaction, Info, NewOIDs,
		CheckCurrentSerial, LoadSerial, GetTID, LastTransaction, RestoreA, StoreBlobStart, StoreBlobChunk,
		StoreBlobEnd, SendBlob, ReceiveBlobStart, ReceiveBlobChunk, ReceiveBlobStop, IteratorNext,
		IteratorRecordStart, IteratorRecordNext, Ping,
	} {
		if string(name) == s {
			return s
		}
	}
	return string(name)
}

// BlobFlags is a method of package zeoserver, which offers it under the same key in the reply to
// get_info. Its argument is the id of a transaction iterator. Records of that iterator then have True
// as a fifth item if they have a blob that their class does not show.
const BlobFlags = "raidstorage_blob_flags"

// IntactRecords is a method of package zeoserver, which offers it under the same key in the reply to
// get_info. Its argument is the id of a transaction iterator. Reading the records of that iterator then
// fails if a pack may have removed one of their blobs. Up to release 0.10.0, only such an iterator fails at all if
// a pack has changed the transaction since its header was sent.
const IntactRecords = "raidstorage_intact_records"

// HeadersOnly is offered and called like [IntactRecords]. The iterator then does not read whole transactions
// to verify their checksums, so its headers may lack the damage mark.
const HeadersOnly = "raidstorage_headers_only"

// ExactUndoLog is a method of package zeoserver, which offers it under the same key in the reply to
// get_info. It is like undoLog, but an entry has its extension as a pickle under [WholeExtension], so that
// no key of the extension replaces a field such as the id.
const ExactUndoLog = "raidstorage_exact_undo_log"

// RefusesWriters is offered like [ExactUndoLog], and has no arguments. It returns whether the storage is
// read-only for all clients, whatever their certificates allow.
const RefusesWriters = "raidstorage_refuses_writers"

// PackWithoutGC is offered like [ExactUndoLog]. It takes a pack time, and is like a pack that the client waits
// for, but never collects garbage.
const PackWithoutGC = "raidstorage_pack_without_gc"

// SearchStart is a method of package zeoserver, which offers it under the same key in the reply to
// get_info. It takes the bounds of iterator_start and the user and text of a txnsearch.Filter, and
// returns the id of an iterator. For that, iterator_next returns None at the end, and otherwise the
// last tid examined and a list of matches: (tid, user, description, packed, number of records).
const SearchStart = "raidstorage_search_start"

// MaxSearchText limits the bytes of the user and the text of [SearchStart] together.
const MaxSearchText = 4 << 10
