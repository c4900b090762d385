package logcopy

import (
	"context"
	"errors"
	"iter"
	"syscall"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/storage"
)

// Resume yields the transactions that follow the transaction last in the log of s, up to through.
//
// A file searches for the start of an iteration, and a tid that is damaged or out of order can make that search end too
// late. Unless the search ends right behind last, Resume therefore reads on from last itself (rule V7). It relies on the
// search if s is no file, lacks last, as after a pack, or cannot read it.
func Resume(ctx context.Context, s storage.Storage, last, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	return func(yield func(*storage.Transaction, error) bool) {
		_, err := storage.Can[storage.GarbageFinder](s)
		isFile := err == nil
		if !isFile || last == 0 {
			s.Iterate(ctx, last+1, through)(yield)
			return
		}
		next, adjoins, err := findSuccessor(ctx, s, last, through)
		if err != nil && !isDamage(err) {
			yield(nil, err)
			return
		}
		if adjoins && (next == 0 || yieldFrom(s.Iterate(ctx, last+1, through), next, yield)) {
			return
		}
		from, found, err := locate(ctx, s, last)
		if err != nil {
			yield(nil, err)
			return
		}
		if !found || !yieldAfter(s.Iterate(ctx, from, through), last, yield) {
			s.Iterate(ctx, last+1, through)(yield)
		}
	}
}

// findSuccessor searches for the transaction after last, which is 0 if there is none, and reports whether the search has
// skipped none. It reads only headers, because last may be large and on another host.
func findSuccessor(ctx context.Context, s storage.Storage, last, through storage.TID) (next storage.TID, adjoins bool, _ error) {
	next, _, err := compare.FirstFrom(ctx, s, last+1, through)
	if err != nil {
		return 0, false, err
	}
	want := []storage.TID{last}
	if next != 0 {
		want = append(want, next)
		through = next
	}
	for txn, err := range s.Iterate(loadhint.HeadersOnly(ctx), last, through) {
		if err != nil || len(want) == 0 || txn.TID != want[0] {
			return 0, false, err
		}
		want = want[1:]
	}
	return next, len(want) == 0, nil
}

// yieldFrom yields log. It returns false, and yields nothing, unless log begins with the transaction first or an error.
// Two searches for one tid can end in different places, because each leaves seek points for the next.
func yieldFrom(log iter.Seq2[*storage.Transaction, error], first storage.TID, yield func(*storage.Transaction, error) bool) bool {
	began := false
	for txn, err := range log {
		if !began && err == nil && txn.TID != first {
			return false
		}
		began = true
		if !yield(txn, err) {
			break
		}
	}
	return began
}

// locate returns a tid from which an iteration over s meets the transaction tid.
func locate(ctx context.Context, s storage.Storage, tid storage.TID) (from storage.TID, found bool, _ error) {
	if first, _, err := compare.FirstFrom(ctx, s, tid, tid); first == tid || err != nil {
		return tid, true, err
	}
	for txn, err := range s.Iterate(loadhint.HeadersOnly(ctx), 0, tid) {
		if err != nil {
			return 0, false, err
		}
		found = txn.TID == tid
	}
	return 0, found, nil
}

// yieldAfter yields what follows the transaction last in log. It returns false, and yields nothing, if log does not reach
// last because of damage or a pack.
func yieldAfter(log iter.Seq2[*storage.Transaction, error], last storage.TID, yield func(*storage.Transaction, error) bool) bool {
	passed := false
	for txn, err := range log {
		switch {
		case passed:
			if !yield(txn, err) {
				return true
			}
		case err == nil:
			passed = txn.TID == last
		case isDamage(err):
			return false
		default:
			yield(nil, err)
			return true
		}
	}
	return passed
}

func isDamage(err error) bool {
	return errtype.Is[*storage.CorruptError](err) || errors.Is(err, syscall.EIO)
}
