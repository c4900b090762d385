package raidstorage

// This file re-exports the contract of package storage, where it is documented, so that a user
// of the mirror needs one import.

//lint:file-ignore SA1019 The deprecated names of early votes are still supported.

import (
	"context"
	"io"
	"iter"
	"reflect"
	"time"

	"github.com/zeoraid/raidstorage/internal/mirror/logcopy"
	"github.com/zeoraid/raidstorage/storage"
)

// Storage is a transactional store of objects: a mirror, or a single backend. See [storage.Storage].
type Storage = storage.Storage

// Tx reads and writes objects in [View], [ViewAt] and [Transact], with the methods Get, Put, Create,
// Delete, OpenBlob and PutBlob. A pack with garbage collection removes what Create has made, unless a
// ZODB pickle refers to it. See [storage.Tx].
type Tx = storage.Tx

// Meta holds the user and description of a transaction. It may be empty. See [storage.Meta].
type Meta = storage.Meta

// Low-level transactions and records. See package [storage].
type (
	Txn          = storage.Txn
	TxnStatus    = storage.TxnStatus
	Vote         = storage.Vote
	Revision     = storage.Revision
	Transaction  = storage.Transaction
	Record       = storage.Record
	Invalidation = storage.Invalidation
	TxnInfo      = storage.TxnInfo
)

// Identifiers. See package [storage].
type (
	OID = storage.OID
	TID = storage.TID
)

// Backend configuration. See package [storage].
type (
	Backend = storage.Backend
	Role    = storage.Role
)

// Errors. See package [storage].
type (
	Class               = storage.Class
	NotFoundError       = storage.NotFoundError
	ConflictError       = storage.ConflictError
	ReadConflictError   = storage.ReadConflictError
	UndoError           = storage.UndoError
	ReadOnlyError       = storage.ReadOnlyError
	UnsupportedError    = storage.UnsupportedError
	InvalidError        = storage.InvalidError
	RolledBackError     = storage.RolledBackError
	TxnStateError       = storage.TxnStateError
	TIDOrderError       = storage.TIDOrderError
	UnavailableError    = storage.UnavailableError
	BusyError           = storage.BusyError
	DeposedError        = storage.DeposedError
	BackendError        = storage.BackendError
	CorruptError        = storage.CorruptError
	OutcomeUnknownError = storage.OutcomeUnknownError
	LateError           = storage.LateError
)

// Optional interfaces and their values. See package [storage].
type (
	Undoer         = storage.Undoer
	UndoTxn        = storage.UndoTxn
	BlobTxn        = storage.BlobTxn
	BlobLoader     = storage.BlobLoader
	Historian      = storage.Historian
	RecordIterator = storage.RecordIterator
	Notifier       = storage.Notifier
	Sizer          = storage.Sizer
	RoomTeller     = storage.RoomTeller
	Room           = storage.Room
)

// Foreteller is an alias of [storage.Foreteller].
//
// Deprecated: Use [storage.Preparer] and [storage.Reserver].
type Foreteller = storage.Foreteller

// Optional interfaces for packing. See package [storage].
type (
	Packer        = storage.Packer
	PackOptions   = storage.PackOptions
	PackEstimator = storage.PackEstimator
	PackEstimate  = storage.PackEstimate
	PackClass     = storage.PackClass
)

// BlobSum identifies the contents of a blob. See [storage.BlobSum].
type BlobSum = storage.BlobSum

// Interfaces between a mirror and its backends, and their values.
//
// Deprecated: Applications do not need these aliases. A backend or wrapper uses the types of the
// same names in package [storage].
type (
	FinishStarter = storage.FinishStarter
	FinishSender  = storage.FinishSender
	BlobTaker     = storage.BlobTaker
	NewBlob       = storage.NewBlob
	TakenBlob     = storage.TakenBlob
	BlobsBeside   = storage.BlobsBeside
	BlobPlace     = storage.BlobPlace
	Referrer      = storage.Referrer
	LoadStarter   = storage.LoadStarter
	LoadSender    = storage.LoadSender
	LoadAnswer    = storage.LoadAnswer
	Truncater     = storage.Truncater
	Flusher       = storage.Flusher
	Checker       = storage.Checker
	Remote        = storage.Remote
	Python2Holder = storage.Python2Holder
	Wrapper       = storage.Wrapper
	Preparer      = storage.Preparer
	PrepareTxn    = storage.PrepareTxn
	Reserver      = storage.Reserver
	Reservation   = storage.Reservation
	Plan          = storage.Plan
	GarbageFinder = storage.GarbageFinder
	KeptFinder    = storage.KeptFinder
	StagedPacker  = storage.StagedPacker
	StagedPack    = storage.StagedPack
	Mender        = storage.Mender
	Prover        = storage.Prover
	Proof         = storage.Proof
	BlobMend      = storage.BlobMend
)

// Constants of the contract. See package [storage].
const (
	MaxMetaBytes      = storage.MaxMetaBytes
	StatusNormal      = storage.StatusNormal
	StatusPacked      = storage.StatusPacked
	MaxTID            = storage.MaxTID
	MaxGivenTID       = storage.MaxGivenTID
	MaxGivenOID       = storage.MaxGivenOID
	RoleFull          = storage.RoleFull
	RoleAsync         = storage.RoleAsync
	RoleSpare         = storage.RoleSpare
	ClassFailure      = storage.ClassFailure
	ClassAnswer       = storage.ClassAnswer
	ClassRefusal      = storage.ClassRefusal
	ClassUnknown      = storage.ClassUnknown
	MaxPackClasses    = storage.MaxPackClasses
	PackClassOther    = storage.PackClassOther
	PackClassUnknown  = storage.PackClassUnknown
	PackClassDeletion = storage.PackClassDeletion
	ProofNone         = storage.ProofNone
	ProofRight        = storage.ProofRight
	ProofWrong        = storage.ProofWrong
)

// ErrClosed is [storage.ErrClosed].
var ErrClosed = storage.ErrClosed

// CheckGivenTID calls [storage.CheckGivenTID].
func CheckGivenTID(tid TID) error { return storage.CheckGivenTID(tid) }

// CheckStoredOID calls [storage.CheckStoredOID].
func CheckStoredOID(oid OID, serial TID) error { return storage.CheckStoredOID(oid, serial) }

// OIDFromBytes calls [storage.OIDFromBytes].
func OIDFromBytes(b []byte) (OID, error) { return storage.OIDFromBytes(b) }

// ParseOID calls [storage.ParseOID].
func ParseOID(s string) (OID, error) { return storage.ParseOID(s) }

// TIDFromBytes calls [storage.TIDFromBytes].
func TIDFromBytes(b []byte) (TID, error) { return storage.TIDFromBytes(b) }

// ParseTID calls [storage.ParseTID].
func ParseTID(s string) (TID, error) { return storage.ParseTID(s) }

// TIDFromTime calls [storage.TIDFromTime].
func TIDFromTime(t time.Time) TID { return storage.TIDFromTime(t) }

// NextTID calls [storage.NextTID].
func NextTID(now time.Time, last TID) TID { return storage.NextTID(now, last) }

// MustExist calls [storage.MustExist].
func MustExist(ctx context.Context) bool { return storage.MustExist(ctx) }

// StillOpening calls [storage.StillOpening].
func StillOpening(ctx context.Context) { storage.StillOpening(ctx) }

// ForOpening calls [storage.ForOpening].
func ForOpening(ctx context.Context, exists bool, progress func()) context.Context {
	return storage.ForOpening(ctx, exists, progress)
}

// Classify calls [storage.Classify].
func Classify(err error) Class { return storage.Classify(err) }

// HoldsPython2 calls [storage.HoldsPython2].
func HoldsPython2(s Storage) bool { return storage.HoldsPython2(s) }

// Supports calls [storage.Supports].
func Supports(s Storage, capability reflect.Type) bool {
	return storage.Supports(s, capability)
}

// Can calls [storage.Can].
func Can[C any](s Storage) (C, error) { return storage.Can[C](s) }

// Load returns the current revision of oid. See [storage.Load].
func Load(ctx context.Context, s Storage, oid OID) (Revision, error) {
	return storage.Load(ctx, s, oid)
}

// Update runs fn in a transaction and commits it. It aborts if fn fails, and runs fn again after a
// conflict. See [storage.Update] for the rules that fn must follow, and for the errors.
func Update(ctx context.Context, s Storage, meta Meta, fn func(Txn) error) (TID, error) {
	return storage.Update(ctx, s, meta, fn)
}

// View runs fn in a read-only transaction, on one snapshot of s. See [storage.View].
func View(ctx context.Context, s Storage, fn func(*Tx) error) error {
	return storage.View(ctx, s, fn)
}

// ViewAt is like [View], but sees only the transactions up to tid. See [storage.ViewAt].
func ViewAt(ctx context.Context, s Storage, tid TID, fn func(*Tx) error) error {
	return storage.ViewAt(ctx, s, tid, fn)
}

// Transact runs fn in a serializable read-write transaction and commits it. It aborts if fn fails,
// and runs fn again after a conflict. See [storage.Transact] for the errors.
func Transact(ctx context.Context, s Storage, meta Meta, fn func(*Tx) error) (TID, error) {
	return storage.Transact(ctx, s, meta, fn)
}

// Follow is a change feed: it yields every transaction of s that is later than after, and waits for
// more. See [storage.Follow].
func Follow(ctx context.Context, s Storage, after TID) iter.Seq2[*Transaction, error] {
	return storage.Follow(ctx, s, after)
}

// FollowSince is like [Follow], but starts at a time. See [storage.FollowSince].
func FollowSince(ctx context.Context, s Storage, t time.Time) iter.Seq2[*Transaction, error] {
	return storage.FollowSince(ctx, s, t)
}

// Cursor is the position of a feed that can also resume within the packed part of the log. See
// [storage.Cursor].
type Cursor = storage.Cursor

// LoadSerial calls [storage.LoadSerial].
func LoadSerial(ctx context.Context, s Storage, oid OID, serial TID) ([]byte, error) {
	return storage.LoadSerial(ctx, s, oid, serial)
}

// Undo calls [storage.Undo].
func Undo(ctx context.Context, txn Txn, tid TID) error {
	return storage.Undo(ctx, txn, tid)
}

// StoreBlob calls [storage.StoreBlob].
func StoreBlob(ctx context.Context, txn Txn, oid OID, serial TID, data []byte, blob io.Reader) error {
	return storage.StoreBlob(ctx, txn, oid, serial, data, blob)
}

// SumBlob calls [storage.SumBlob].
func SumBlob(ctx context.Context, blob io.Reader) (BlobSum, error) {
	return storage.SumBlob(ctx, blob)
}

// CopyOptions configures [Copy].
type CopyOptions struct {
	// AllowMissingBlobs copies a record whose blob the source lacks without the blob, instead of
	// failing. A file can notice such a loss only for a record that is a ZODB Blob pickle.
	AllowMissingBlobs bool
}

// Copy copies the transactions of src to dst, with their tids, metadata and blobs, makes them
// durable, and returns the last tid of dst. src may be in use: the copy is consistent, and has
// every commit that completed before the call. Nothing else may write to dst.
//
// dst must be empty, or an earlier copy of src, which Copy extends. After an error, dst holds a
// prefix of the log, so Copy can be called again. It returns a [*RolledBackError] if src lacks the last
// transaction of dst because it was restored or replaced, and another [*InvalidError] if src has been
// packed beyond the end of dst. If dst ends in packed transactions, as after an interrupted first copy,
// Copy compares all of dst with src, because a pack or a restore may have come between. It refuses a dst
// that then lacks an object.
//
// A single file or a ZEO server, unlike a mirror, can hide such a pack, as [View] describes. dst then
// keeps objects that src has deleted, so extend a copy of such a source before each pack.
func Copy(ctx context.Context, dst, src Storage, opts CopyOptions) (TID, error) {
	return logcopy.Copy(ctx, dst, src, opts.AllowMissingBlobs)
}
