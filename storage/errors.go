package storage

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/readers"
)

// ErrClosed is returned by every method of a closed storage or mirror.
var ErrClosed = errors.New("raidstorage: storage is closed")

// ErrNotFound matches every [*NotFoundError] in [errors.Is]. A storage must return a NotFoundError,
// not ErrNotFound itself.
var ErrNotFound = errors.New("raidstorage: not found")

// Class is a category of errors that determines how a caller handles them. See [Classify].
type Class int

const (
	// ClassFailure is a fault of the storage, such as an I/O error, a lost connection, a
	// timeout or a malformed reply. A mirror degrades the backend.
	ClassFailure Class = iota
	// ClassAnswer is a valid result about the data, such as a missing object, a conflict or
	// a rejected undo. A mirror returns it to the caller and does not count it against the
	// backend.
	ClassAnswer
	// ClassRefusal is a request that was rejected, temporarily or permanently: the storage
	// is read-only, the operation is unsupported, the arguments are invalid, the transaction
	// is in the wrong state, too few backends are available, or the calling process lacks file
	// descriptors or temporary space. The request had no effect, and may be retried when the
	// cause is gone.
	ClassRefusal
	// ClassUnknown is a commit whose outcome is unknown. It must not be retried without
	// checking whether it took effect.
	ClassUnknown
)

// Classify returns the class of a non-nil error returned by a storage method.
func Classify(err error) Class {
	switch {
	case errtype.Is[*OutcomeUnknownError](err):
		return ClassUnknown
	case errtype.Is[*UnavailableError](err), readers.IsLocal(err): // before the answers, which it may carry along
		return ClassRefusal
	case errtype.Is[*NotFoundError](err), errtype.Is[*ConflictError](err), errtype.Is[*ReadConflictError](err), errtype.Is[*UndoError](err):
		return ClassAnswer
	case errtype.Is[*ReadOnlyError](err), errors.Is(err, errors.ErrUnsupported), errtype.Is[*InvalidError](err),
		errtype.Is[*TxnStateError](err), errtype.Is[*TIDOrderError](err), errtype.Is[*BusyError](err):
		return ClassRefusal
	}
	return ClassFailure
}

// Answers: valid results that follow from the stored data.

// NotFoundError reports that an object or revision does not exist. It matches [ErrNotFound].
// (ZODB: POSKeyError.)
type NotFoundError struct {
	OID    OID
	Serial TID // the exact revision requested, or 0 if the request was for the latest before a tid
	// Later is true if the object exists, but all its revisions are later than requested.
	// ZODB's loadBefore returns None in this case.
	Later bool
}

func (e *NotFoundError) Error() string {
	switch {
	case e.Serial != 0:
		return fmt.Sprintf("object %v has no revision %v", e.OID, e.Serial)
	case e.Later:
		return fmt.Sprintf("object %v did not exist yet", e.OID)
	}
	return fmt.Sprintf("object %v does not exist", e.OID)
}

// Is reports whether target is [ErrNotFound].
func (e *NotFoundError) Is(target error) bool { return target == ErrNotFound }

// ConflictError reports that an object has changed since the caller read it.
type ConflictError struct {
	OID       OID
	Committed TID // the current serial
	Read      TID // the serial that the caller had read
}

func (e *ConflictError) Error() string {
	return fmt.Sprintf("object %v was changed by %v since %v was read", e.OID, e.Committed, e.Read)
}

// ReadConflictError reports that an object on which the transaction depends, but which it
// only read, has changed since it was read.
type ReadConflictError struct {
	OID       OID
	Committed TID
	Read      TID
}

func (e *ReadConflictError) Error() string {
	return fmt.Sprintf("object %v, read at %v, was changed by %v", e.OID, e.Read, e.Committed)
}

// UndoError reports that a transaction cannot be undone.
type UndoError struct {
	TID    TID
	OID    OID // the object that prevents the undo; 0 is either the root object or none
	Reason string
}

func (e *UndoError) Error() string {
	if e.OID == 0 {
		return fmt.Sprintf("transaction %v cannot be undone: %s", e.TID, e.Reason)
	}
	return fmt.Sprintf("transaction %v cannot be undone: %s (object %v)", e.TID, e.Reason, e.OID)
}

// Refusals: requests that a storage declines.

// ReadOnlyError reports an attempt to modify a read-only storage.
type ReadOnlyError struct {
	Storage string
	Reason  string // why a writable storage became read-only; otherwise empty
}

func (e *ReadOnlyError) Error() string {
	if e.Reason == "" {
		return fmt.Sprintf("storage %s is read-only", e.Storage)
	}
	return fmt.Sprintf("storage %s is read-only: %s", e.Storage, e.Reason)
}

// UnsupportedError reports that a storage lacks an optional interface. It matches
// [errors.ErrUnsupported].
type UnsupportedError struct {
	Storage    string // may be empty
	Capability string
}

func (e *UnsupportedError) Error() string {
	if e.Storage == "" {
		return e.Capability + " is not supported by this storage"
	}
	return fmt.Sprintf("%s is not supported by storage %s", e.Capability, e.Storage)
}

// Is reports whether target is [errors.ErrUnsupported].
func (e *UnsupportedError) Is(target error) bool { return target == errors.ErrUnsupported }

// InvalidError reports invalid arguments or an invalid configuration.
type InvalidError struct {
	Op     string
	Reason string
}

func (e *InvalidError) Error() string { return e.Op + ": " + e.Reason }

// RolledBackError reports that the log lacks a transaction on which the caller has built, such as the
// position of a feed, and that no pack explains this. The database was restored to an earlier state, or
// replaced. The error also matches [*InvalidError].
type RolledBackError struct {
	Storage string
	TID     TID
}

func (e *RolledBackError) Error() string { return e.Unwrap().Error() }

// Unwrap returns an [*InvalidError] with the same message.
func (e *RolledBackError) Unwrap() error {
	return &InvalidError{Op: "read " + e.Storage, Reason: fmt.Sprintf("the log no longer has the state at %v: the database was restored or replaced", e.TID)}
}

// TxnStateError reports that a transaction is in the wrong state for a call, for example
// because it has ended or has not voted.
type TxnStateError struct {
	Op    string // the method
	State string // "ended", "voted", "not voted"
}

func (e *TxnStateError) Error() string {
	return fmt.Sprintf("%s: the transaction is %s", e.Op, e.State)
}

// TIDOrderError reports that a storage's last tid does not allow the call: it is not earlier
// than the tid of a new transaction, or is not the tid that a truncation expects.
type TIDOrderError struct {
	TID  TID // the tid that was given
	Last TID // the storage's last tid
}

func (e *TIDOrderError) Error() string {
	return fmt.Sprintf("tid %v is not valid for a log that ends at %v", e.TID, e.Last)
}

// UnavailableError reports that too few backends are in sync, that the membership store does
// not respond, or that there is no space to spool a blob. Nothing was committed.
type UnavailableError struct {
	InSync int   // the number of backends that can take part
	Need   int   // the number required, or 0 if the error has another cause
	Err    error // the errors of the other backends, or another cause; may be nil
}

func (e *UnavailableError) Error() string {
	if e.Need == 0 && e.Err != nil {
		return "unavailable: " + e.Err.Error()
	}
	msg := fmt.Sprintf("%d backends in sync, %d needed", e.InSync, e.Need)
	if e.Err != nil {
		msg += ": " + e.Err.Error()
	}
	return msg
}

func (e *UnavailableError) Unwrap() error { return e.Err }

// BusyError reports that an operation cannot run concurrently with a pack, resync,
// verification or configuration change that is in progress.
type BusyError struct {
	Op     string // the rejected operation
	Holder string // the operation in progress, such as "pack", "change" or "recovery of b1"
	Reason string // its progress, if known
	Since  time.Time
}

func (e *BusyError) Error() string {
	msg := fmt.Sprintf("%s: a %s has been in progress since %s", e.Op, e.Holder, e.Since.Format(time.RFC3339))
	if e.Reason != "" {
		msg += ": " + e.Reason
	}
	return msg
}

// DeposedError reports that the caller has been fenced: another server leads the mirror in a
// later term. Nothing was stored, and all further writes by the caller will fail too. It is
// returned by a [Register] that several servers share.
type DeposedError struct {
	Term   uint64 // the term of the rejected caller
	Newest uint64 // the latest known term
}

func (e *DeposedError) Error() string {
	if e.Newest < e.Term {
		return fmt.Sprintf("term %d has ended: the latest term is now %d; check whether the election state was restored from an old backup", e.Term, e.Newest)
	}
	return fmt.Sprintf("term %d has ended: another host is the leader in term %d", e.Term, e.Newest)
}

// Failures: faults of a storage or of its connection.

// BackendError reports that an operation failed on one backend of a mirror.
type BackendError struct {
	Backend string
	Op      string
	Err     error
}

func (e *BackendError) Error() string {
	return fmt.Sprintf("backend %s: %s: %v", e.Backend, e.Op, e.Err)
}

func (e *BackendError) Unwrap() error { return e.Err }

// CorruptError reports that stored data is corrupted.
type CorruptError struct {
	Storage string
	Offset  int64 // offset in the file, or -1 if not applicable
	OID     OID
	TID     TID
	Reason  string
}

func (e *CorruptError) Error() string {
	at := ""
	if e.Offset >= 0 {
		at = fmt.Sprintf(" at offset %d", e.Offset)
	}
	return fmt.Sprintf("storage %s is damaged%s (oid %v, tid %v): %s", e.Storage, at, e.OID, e.TID, e.Reason)
}

// Unknown outcomes.

// OutcomeUnknownError reports that transaction TID may or may not have been committed. The caller
// must check the outcome before it retries, as [Update] does. TID is 0 if it is not known.
//
// A storage whose Finish returns this error resolves the outcome before the next commit, and before
// the vote of an empty transaction succeeds. Until then, neither outcome is visible. It never
// chooses TID for another transaction. A storage that cannot promise this returns another error.
type OutcomeUnknownError struct {
	TID TID
	Err error
}

func (e *OutcomeUnknownError) Error() string {
	return fmt.Sprintf("the outcome of transaction %v is unknown: %v", e.TID, e.Err)
}

func (e *OutcomeUnknownError) Unwrap() error { return e.Err }

// LateError reports that a backend did not respond in time. It matches
// [context.DeadlineExceeded].
type LateError struct {
	After time.Duration
	// Hint describes what was awaited, or gives advice.
	Hint string
}

func (e *LateError) Error() string {
	s := fmt.Sprintf("no answer for %v", e.After.Round(time.Millisecond))
	if e.Hint != "" {
		s += " (" + e.Hint + ")"
	}
	return s
}

// Unwrap returns context.DeadlineExceeded.
func (e *LateError) Unwrap() error { return context.DeadlineExceeded }

// Timeout returns true, following the convention of net.Error.
func (e *LateError) Timeout() bool { return true }
