package storage

import (
	"context"
	"fmt"
	"iter"
	"time"

	"github.com/zeoraid/raidstorage/internal/backoff"
)

// Follow polls, because a [Notifier] does not report the commits of its own transactions.
const (
	minFollowDelay = time.Millisecond
	maxFollowDelay = 100 * time.Millisecond
)

// Follow is a change feed. It yields every transaction of s that is later than after, once and in
// commit order, and then waits for more. Pass 0 to start at the beginning of the log. The values
// are valid as long as those of [Storage.Iterate].
//
// The feed reads the log, so a slow consumer neither loses transactions nor delays commits. A consumer
// that has caught up receives a commit within about 100 ms.
//
// The feed ends only with an error, such as that of ctx. To resume, even in another process, pass
// the last tid that was handled. If a pack has reached a transaction that the feed has yet to
// yield, changes may be missing, and the error is an [*InvalidError], with the same exception as in
// [View]. Only a feed from 0 accepts the packed transactions at the beginning of the log.
func Follow(ctx context.Context, s Storage, after TID) iter.Seq2[*Transaction, error] {
	return func(yield func(*Transaction, error) bool) {
		f := feed{s: s, after: after, acceptPacked: after == 0}
		delays := backoff.Backoff{Min: minFollowDelay, Max: maxFollowDelay}
		for {
			last, err := s.LastTID(ctx)
			if err == nil && last > f.after {
				if !f.yieldThrough(ctx, last, yield) {
					return
				}
				delays.Reset()
			}
			if f.acceptPacked = f.after == 0; err == nil {
				err = delays.Wait(ctx)
			}
			if err != nil {
				yield(nil, err)
				return
			}
		}
	}
}

// feed is the position of a [Follow].
type feed struct {
	s            Storage
	after        TID
	acceptPacked bool
}

// yieldThrough yields the transactions up to last, and reports whether the feed continues.
func (f *feed) yieldThrough(ctx context.Context, last TID, yield func(*Transaction, error) bool) bool {
	for txn, err := range f.s.Iterate(ctx, f.after+1, last) {
		if err == nil && txn.Status == StatusPacked && !f.acceptPacked {
			err = f.overtaken()
		}
		if err != nil {
			yield(nil, err)
			return false
		}
		f.after, f.acceptPacked = txn.TID, txn.Status == StatusPacked
		if !yield(txn, nil) {
			return false
		}
	}
	if f.after < last && !f.acceptPacked { // a pack has removed the last transaction entirely
		yield(nil, f.overtaken())
		return false
	}
	f.after = last
	return true
}

func (f *feed) overtaken() error {
	return &InvalidError{Op: "follow " + f.s.Name(), Reason: fmt.Sprintf("a pack may have removed changes after %v", f.after)}
}
