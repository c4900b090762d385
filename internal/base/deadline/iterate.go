package deadline

import (
	"context"
	"iter"
	"time"

	"github.com/zeoraid/raidstorage/storage"
)

// Iterate yields the values of the iterator that open returns, and applies the Timeout, Remote and
// Hint of p to each of its steps. The time that the consumer takes does not count.
func Iterate[T any](ctx context.Context, p Policy, open func(context.Context) iter.Seq2[T, error]) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		ctx, w := watch(ctx, p)
		defer w.Stop()
		w.Arm()
		watched(w, open(ctx))(yield)
	}
}

// watched arms w only while seq is running.
func watched[T any](w *Watchdog, seq iter.Seq2[T, error]) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		w.Arm()
		for v, err := range seq {
			w.Disarm()
			if !yield(v, w.explain(err)) {
				return
			}
			w.Arm()
		}
		w.Disarm()
	}
}

// Wrap returns s with the current read timeout on LoadBefore, LastTID, NewOIDs and each step of
// Iterate, so that a backend that hangs cannot block a recovery, a comparison or startup. The
// result implements no optional interfaces.
func Wrap(s storage.Storage, readTimeout func() time.Duration) storage.Storage {
	remote, _ := storage.Can[storage.Remote](s)
	return &bounded{s, func() Policy { return ReadPolicy(readTimeout(), remote) }}
}

type bounded struct {
	storage.Storage
	policy func() Policy
}

// LoadBefore implements storage.Storage.
func (b *bounded) LoadBefore(ctx context.Context, oid storage.OID, before storage.TID) (storage.Revision, error) {
	return Call(ctx, b.policy(), func(ctx context.Context) (storage.Revision, error) {
		return b.Storage.LoadBefore(ctx, oid, before)
	})
}

// LastTID implements storage.Storage.
func (b *bounded) LastTID(ctx context.Context) (storage.TID, error) {
	return Call(ctx, b.policy(), b.Storage.LastTID)
}

// NewOIDs implements storage.Storage.
func (b *bounded) NewOIDs(ctx context.Context, n int) ([]storage.OID, error) {
	return Call(ctx, b.policy(), func(ctx context.Context) ([]storage.OID, error) { return b.Storage.NewOIDs(ctx, n) })
}

// Iterate implements storage.Storage. Transactions and their records share one context, and
// therefore one watchdog.
func (b *bounded) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	return func(yield func(*storage.Transaction, error) bool) {
		ctx, w := watch(ctx, b.policy())
		defer w.Stop()
		w.Arm()
		for txn, err := range watched(w, b.Storage.Iterate(ctx, from, through)) {
			if err == nil {
				out := *txn
				out.Records = watched(w, txn.Records)
				txn = &out
			}
			if !yield(txn, err) {
				return
			}
		}
	}
}
