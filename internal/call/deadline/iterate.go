package deadline

import (
	"context"
	"iter"
)

// Iterate yields the values of the iterator that open returns, and applies the Timeout, Remote and
// Hint of p to each of its steps. The time that the consumer takes does not count.
func Iterate[T any](ctx context.Context, p Policy, open func(context.Context) iter.Seq2[T, error]) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		ctx, w := Watch(ctx, p)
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
			if !yield(v, w.Explain(err)) {
				return
			}
			w.Arm()
		}
		w.Disarm()
	}
}
