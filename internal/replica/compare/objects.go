package compare

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/storage"
)

// Replica is an open backend.
type Replica interface {
	comparable
	// Name returns the name of the backend, by which errors identify it.
	Name() string
	// Storage returns the storage, with its optional interfaces and a timeout on each call.
	Storage() storage.Storage
}

// Env is the mirror, as far as object comparisons and garbage queries depend on it. Its results can
// change between calls.
type Env interface {
	// ReadTimeout returns the timeout of a single read.
	ReadTimeout() time.Duration
	// Detached returns the policy for a call that may ignore its context. Its Start field is set.
	Detached(timeout time.Duration) deadline.Policy
	// LastTID returns the last acknowledged transaction.
	LastTID() storage.TID
	Logger() *slog.Logger
}

// Blames reports whether err is a failure of the named backend.
func Blames(err error, backend string) bool {
	b, ok := errors.AsType[*storage.BackendError](err)
	return ok && b.Backend == backend
}

// RecordAt returns the last record of oid in transaction tid of s, or a zero record if there is
// none.
func RecordAt(ctx context.Context, s storage.Storage, oid storage.OID, tid storage.TID) (storage.Record, error) {
	found, _, err := CheckedRecordAt(ctx, s, oid, tid)
	return found, err
}

// CheckedRecordAt is like [RecordAt], and also reports whether the transaction is damaged.
func CheckedRecordAt(ctx context.Context, s storage.Storage, oid storage.OID, tid storage.TID) (found storage.Record, damaged bool, err error) {
	for txn, err := range s.Iterate(ctx, tid, tid) {
		if err != nil {
			return found, damaged, err
		}
		damaged = IsDamaged(txn)
		for r, err := range txn.Records {
			if err != nil {
				return found, damaged, err
			}
			if r.OID == oid {
				found = r
			}
		}
	}
	return found, damaged, nil
}

// SerialsAt returns, for each replica, the serial of its last revision of oid before a tid, or 0 if
// it has none.
func SerialsAt[R Replica](ctx context.Context, replicas []R, oid storage.OID, before storage.TID) ([]storage.TID, error) {
	return SerialsOf(ctx, replicas, Row{OID: oid}, before)
}

// SerialsOf is like [SerialsAt] for a row of a walk over replicas. It loads only what the row does
// not show.
func SerialsOf[R Replica](ctx context.Context, replicas []R, row Row, before storage.TID) ([]storage.TID, error) {
	serials := make([]storage.TID, len(replicas))
	for i, r := range replicas {
		var known bool
		if serials[i], known = row.SerialBefore(i, before); known {
			continue
		}
		rev, err := r.Storage().LoadBefore(ctx, row.OID, before)
		if err != nil && !errtype.Is[*storage.NotFoundError](err) {
			return nil, &storage.BackendError{Backend: r.Name(), Op: "load", Err: err}
		}
		serials[i] = rev.Serial
	}
	return serials, nil
}
