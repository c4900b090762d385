package compare

import (
	"context"
	"errors"
	"iter"
	"log/slog"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/deadline"
	"github.com/zeoraid/raidstorage/internal/errtype"
	"github.com/zeoraid/raidstorage/internal/loadhint"
	"github.com/zeoraid/raidstorage/storage"
)

// Replica is an open backend.
type Replica interface {
	comparable
	// Name returns the name of the backend, by which errors identify it.
	Name() string
	// Storage returns the storage, with its optional interfaces and without deadlines.
	Storage() storage.Storage
}

// Env is the mirror, as far as object comparisons and garbage queries depend on it. Its results can
// change between calls.
type Env interface {
	// ReadTimeout returns the timeout of a single read.
	ReadTimeout() time.Duration
	// PackTimeout returns the timeout of a call that may read an entire storage.
	PackTimeout() time.Duration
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
func RecordAt(ctx context.Context, s storage.Storage, oid storage.OID, tid storage.TID) (found storage.Record, err error) {
	for txn, err := range s.Iterate(ctx, tid, tid) {
		if err != nil {
			return found, err
		}
		for r, err := range txn.Records {
			if err != nil {
				return found, err
			}
			if r.OID == oid {
				found = r
			}
		}
	}
	return found, nil
}

// SerialsAt returns, for each replica, the serial of its last revision of oid before a tid, or 0 if
// it has none.
func SerialsAt[R Replica](ctx context.Context, env Env, replicas []R, oid storage.OID, before storage.TID) ([]storage.TID, error) {
	serials := make([]storage.TID, len(replicas))
	for i, r := range replicas {
		rev, err := deadline.Call(ctx, env.Detached(env.ReadTimeout()), func(ctx context.Context) (storage.Revision, error) {
			return r.Storage().LoadBefore(ctx, oid, before)
		})
		if err != nil && !errtype.Is[*storage.NotFoundError](err) {
			return nil, &storage.BackendError{Backend: r.Name(), Op: "load", Err: err}
		}
		serials[i] = rev.Serial
	}
	return serials, nil
}

// SameSerials reports whether all records exist and belong to the same transaction.
func SameSerials(records []*storage.Record) bool {
	return !slices.ContainsFunc(records, func(r *storage.Record) bool { return r == nil || r.TID != records[0].TID })
}

// WalkCurrent reads the current records of all replicas side by side, in oid order, starting at
// from. For each oid, visit receives one record per replica, which is nil if the replica lacks the
// object. The records are valid until visit returns.
//
// If a replica fails or hangs, WalkCurrent returns a [*storage.BackendError] that names it. visit
// runs in another goroutine, but never after WalkCurrent has returned.
func WalkCurrent[R Replica](ctx context.Context, env Env, replicas []R, from storage.OID,
	visit func(oid storage.OID, records []*storage.Record) error) error {
	// A replica that obeys its context fails after one read timeout, and is not abandoned.
	limit := 2 * env.ReadTimeout()
	hung, watchdog := deadline.NewWatchdog(context.WithoutCancel(ctx), limit)
	defer watchdog.Stop()
	w := &currentWalk{env: env, watchdog: watchdog}
	for _, r := range replicas {
		w.sides = append(w.sides, &currentSide{name: r.Name(), storage: r.Storage()})
	}
	done := make(chan error, 1)
	if !env.Detached(limit).Start(func() {
		if err := w.run(ctx, from, visit); !watchdog.Expired() {
			done <- err
		}
	}) {
		return storage.ErrClosed
	}
	select {
	case err := <-done:
		return err
	case <-hung.Done():
		return w.stepping.failure(&deadline.AbandonedError{After: limit})
	}
}

// errAbandoned stops a walk whose caller has given up on it.
var errAbandoned = errors.New("call abandoned")

// currentWalk is the state of one call of WalkCurrent. It runs in its own goroutine, which is
// abandoned if a replica hangs.
type currentWalk struct {
	env      Env
	sides    []*currentSide
	watchdog *deadline.Watchdog
	stepping *currentSide // the side of the latest step; constant once the watchdog has expired
}

// currentSide is the position of one replica in a walk.
type currentSide struct {
	name    string
	storage storage.Storage
	next    func() (storage.Record, error, bool)
	record  storage.Record // valid if more is set
	more    bool
}

func (s *currentSide) failure(err error) error {
	return &storage.BackendError{Backend: s.name, Op: "compare", Err: err}
}

func (w *currentWalk) run(ctx context.Context, from storage.OID, visit func(storage.OID, []*storage.Record) error) error {
	for _, s := range w.sides {
		iterator, err := storage.Can[storage.RecordIterator](s.storage)
		if err != nil {
			return err
		}
		open := func(ctx context.Context) iter.Seq2[storage.Record, error] {
			return iterator.CurrentRecords(loadhint.IgnoreBlobs(ctx), from)
		}
		var stop func()
		s.next, stop = iter.Pull2(deadline.Iterate(ctx, deadline.ReadPolicy(w.env.ReadTimeout(), nil), open))
		defer w.step(s, stop)
		if err := w.advance(s); err != nil {
			return err
		}
	}
	records := make([]*storage.Record, len(w.sides))
	for {
		oid, found := w.lowestOID()
		if !found {
			return ctx.Err()
		}
		for i, s := range w.sides {
			records[i] = nil
			if s.more && s.record.OID == oid {
				records[i] = &s.record
			}
		}
		if err := visit(oid, records); err != nil {
			return err
		}
		for i, s := range w.sides {
			if records[i] == nil {
				continue
			}
			if err := w.advance(s); err != nil {
				return err
			}
		}
	}
}

// advance moves s to its next record.
func (w *currentWalk) advance(s *currentSide) error {
	var err error
	if !w.step(s, func() { s.record, err, s.more = s.next() }) {
		return errAbandoned
	}
	if s.more && err != nil {
		return s.failure(err)
	}
	return nil
}

// step runs f, a call to the storage of s, and reports whether the caller still awaits the walk.
func (w *currentWalk) step(s *currentSide, f func()) bool {
	if !w.watchdog.Expired() {
		w.stepping = s
		w.watchdog.Arm()
	}
	f()
	w.watchdog.Disarm()
	return !w.watchdog.Expired()
}

// lowestOID returns the lowest oid at which any side is positioned.
func (w *currentWalk) lowestOID() (oid storage.OID, found bool) {
	for _, s := range w.sides {
		if s.more && (!found || s.record.OID < oid) {
			oid, found = s.record.OID, true
		}
	}
	return oid, found
}
