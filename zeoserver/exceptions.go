package zeoserver

import (
	"context"
	"errors"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// exceptionOf converts an error into the exception for a client. The Python client re-raises
// KeyError, TypeError, ConflictError, ReadConflictError, POSKeyError, ReadOnlyError,
// StorageTransactionError and MultipleUndoErrors, and wraps any other class in a ServerException.
// Faults and refusals of the storage become StorageError, on which applications do not retry. An
// exception reveals nothing about the server but the text of the error. A new kind of exception
// needs a row in the tests' sentErrors.
func exceptionOf(err error) *zeowire.Exception {
	var unavailable *storage.UnavailableError
	switch {
	case errors.As(err, &unavailable): // first, because it may wrap the results of single backends
		return storageError(err)
	case errors.Is(err, errors.ErrUnsupported):
		return zeowire.NewException(zeowire.ClassUnsupported, zeowire.Text(err.Error()))
	case errors.Is(err, context.Canceled), errors.Is(err, context.DeadlineExceeded):
		return zeowire.NewException(zeowire.ClassStorage, zeowire.Text("the storage did not respond: "+err.Error()))
	}
	if e, ok := errors.AsType[*zeowire.Exception](err); ok {
		return e
	}
	if e, ok := errors.AsType[*storage.NotFoundError](err); ok {
		return zeowire.POSKeyError(e.OID)
	}
	if e, ok := errors.AsType[*storage.ConflictError](err); ok {
		return zeowire.ConflictError(zeowire.Conflict{OID: e.OID, Committed: e.Committed, Read: e.Read})
	}
	if e, ok := errors.AsType[*storage.ReadConflictError](err); ok {
		return zeowire.ReadConflictError(zeowire.Conflict{OID: e.OID, Committed: e.Committed, Read: e.Read})
	}
	if e, ok := errors.AsType[*storage.UndoError](err); ok {
		return undoError(e, e.OID != 0)
	}
	if _, ok := errors.AsType[*storage.ReadOnlyError](err); ok {
		return zeowire.ReadOnlyError()
	}
	return storageError(err) // *TIDOrderError, *InvalidError, *TxnStateError, *CorruptError, I/O errors, ...
}

// conflictOf is like exceptionOf for a conflict, but also names the class of the record in data.
func conflictOf(e *storage.ConflictError, data []byte) *zeowire.Exception {
	c := zeowire.Conflict{OID: e.OID, Committed: e.Committed, Read: e.Read}
	if module, name, err := pickleref.Class(data); err == nil && name != "" {
		c.ClassName = module + "." + name
	}
	return zeowire.ConflictError(c)
}

// undoError returns MultipleUndoErrors if an object blocks the undo, as ZODB does, and UndoError if
// the transaction cannot be undone at all.
func undoError(e *storage.UndoError, object bool) *zeowire.Exception {
	failure := zeowire.UndoFailure{OID: e.OID, Reason: e.Reason}
	if object {
		return zeowire.MultipleUndoErrors([]zeowire.UndoFailure{failure})
	}
	return zeowire.UndoError(failure, false)
}

// undoError returns the exception for a vote that failed with e. An e.OID of 0 means either no
// object or the root object, so the transaction's records decide.
func (st *servedStorage) undoError(ctx context.Context, e *storage.UndoError) *zeowire.Exception {
	if e.OID != 0 {
		return undoError(e, true)
	}
	for txn, err := range st.storage.Iterate(loadhint.IgnoreBlobs(ctx), e.TID, e.TID) {
		if err != nil || txn.Status == storage.StatusPacked {
			break
		}
		for rec, err := range txn.Records {
			if err != nil {
				break
			}
			if rec.OID == 0 {
				return undoError(e, true)
			}
		}
	}
	return undoError(e, false)
}

func storageError(err error) *zeowire.Exception {
	return zeowire.NewException(zeowire.ClassStorage, zeowire.Text(err.Error()))
}

func assertionError(text string) *zeowire.Exception {
	return zeowire.NewException(zeowire.ClassAssertionError, zeowire.Text(text))
}

// isExpected reports whether err is an ordinary result of a request, which is not worth logging.
func isExpected(err error) bool {
	if e, ok := errors.AsType[*zeowire.Exception](err); ok {
		return e.Class != zeowire.ClassStorage
	}
	switch storage.Classify(err) {
	case storage.ClassAnswer, storage.ClassRefusal:
		return !readers.IsLocal(err)
	}
	return errors.Is(err, context.Canceled)
}
