package guard

import (
	"context"
	"time"

	"github.com/zeoraid/raidstorage/internal/replica/logcopy"
	"github.com/zeoraid/raidstorage/storage"
)

// Direct is the storage of a backend itself, lent to a function for which another goroutine waits with a timeout.
// The function must not keep the storage, or anything that leads to it, except as a [Held].
type Direct struct{ raw storage.Storage }

// Storage returns the storage.
func (d Direct) Storage() storage.Storage { return d.raw }

// Held is a value that leads to a backend, such as a transaction. Only a function with a [Direct] can use it.
type Held[T any] struct {
	value T
	ok    bool
}

// Hold keeps value for a later call.
func Hold[T any](value T) Held[T] { return Held[T]{value, true} }

// In returns the value.
func (h Held[T]) In(Direct) T { return h.value }

// IsZero reports whether nothing is held.
func (h Held[T]) IsZero() bool { return !h.ok }

// Implements reports whether the value of h implements the interface I.
func Implements[I, T any](h Held[T]) bool {
	_, ok := any(h.value).(I)
	return ok
}

// Detach runs fn in a goroutine of the mirror, and abandons it if it makes no progress for timeout, or if the backend
// is faulted. hint goes into the error of a timeout.
func Detach[T any](ctx context.Context, r *Replica, timeout time.Duration, hint string, fn func(context.Context, Direct) (T, error)) (T, error) {
	policy := r.detached(timeout)
	policy.SinceProgress, policy.Hint = true, hint
	return long(ctx, r, policy, nil, func(ctx context.Context, _ func(context.Context) error) (T, error) { return fn(ctx, Direct{r.raw}) })
}

// Background runs fn in a goroutine of the mirror, for a cleanup that no caller waits for. It does nothing if the
// mirror has closed, and with it the backend.
func (r *Replica) Background(fn func(Direct)) {
	r.owner.Start(func() {
		_, _ = protect(r, func() (none struct{}, _ error) { // a panic is logged
			fn(Direct{r.raw})
			return none, nil
		})
	})
}

// Writer is a guarded [logcopy.Writer] that defers fsync. After a timeout or a cancellation, a call may still be running, and
// only Streams may be called.
type Writer struct {
	serial
	raw *logcopy.Writer
}

// NewWriter returns a writer that appends to the log of the backend.
func (r *Replica) NewWriter() *Writer { return &Writer{newSerial(r), logcopy.NewWriter(r.raw, true)} }

// Append appends the transaction that txn returns, provided that the log ends at last. txn gets the context of the call.
func (w *Writer) Append(ctx context.Context, timeout time.Duration, txn func(context.Context) *storage.Transaction, last storage.TID) error {
	return w.do(ctx, w.r.detached(timeout), func(ctx context.Context) error {
		_, err := w.raw.Append(ctx, txn(ctx), last)
		return err
	})
}

// Flush waits until every appended transaction is durable.
func (w *Writer) Flush(ctx context.Context, timeout time.Duration) error {
	return w.do(ctx, w.r.detached(timeout), w.raw.Flush)
}

// Pending is [logcopy.Writer.Pending].
func (w *Writer) Pending() int { return w.raw.Pending() }

// Streams is [logcopy.Writer.Streams].
func (w *Writer) Streams() bool { return w.raw.Streams() }
