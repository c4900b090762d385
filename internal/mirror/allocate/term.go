package allocate

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/storage"
)

// TermBits is the number of low bits of a tid that hold the term. They fit within TIDGap.
const TermBits = 6

// withTerm returns the first tid at or after tid that carries term.
func withTerm(tid storage.TID, term uint64) storage.TID {
	const all = 1<<TermBits - 1
	return tid + (storage.TID(term)-tid)&all
}

// tidReserver keeps the reserved range ahead of the allocated tids, in the background.
type tidReserver struct {
	cfg *Config

	mu     sync.Mutex // guards the fields below
	mark   storage.TID
	ended  chan struct{} // closed when the running reservation ends; nil if none runs
	failed time.Time     // when the last reservation failed; zero if it succeeded
}

// extend starts a reservation beyond tid if one is due, and returns the last reserved tid. It waits
// only if tid itself is not reserved and the last reservation succeeded.
func (k *tidReserver) extend(ctx context.Context, tid, now storage.TID) (mark storage.TID) {
	k.mu.Lock()
	if k.ended == nil && runsOut(k.mark, tid, now) && time.Since(k.failed) > reserveRetryInterval {
		ended := make(chan struct{})
		if k.cfg.Start(func() { k.reserve(tid, now, ended) }) {
			k.ended = ended
		}
	}
	mark, ended, wait := k.mark, k.ended, tid > k.mark && k.failed.IsZero()
	k.mu.Unlock()
	if ended == nil || !wait {
		return mark
	}
	select {
	case <-ended:
	case <-time.After(reserveTimeout):
		k.recordFailure(ended, fmt.Errorf("no answer after %v", reserveTimeout)) // so that the next commit does not wait
	case <-ctx.Done():
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.mark
}

func (k *tidReserver) reserve(tid, now storage.TID, ended chan struct{}) {
	defer close(ended)
	// Reserve up to the current time, so that importing old transactions does not wait for each.
	floor, step := max(tid, now), stepAfter(tid, now)
	from, err := k.cfg.Reserve(k.cfg.Context, Marks{TID: floor}, Marks{TID: step})
	if err != nil {
		k.recordFailure(ended, err)
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.ended = nil
	if err == nil {
		k.mark, k.failed = from.TID+step, time.Time{}
	}
}

// recordFailure records that the reservation identified by ended has failed or is slow, if it is
// still the running one. Only the first of consecutive failures is logged.
func (k *tidReserver) recordFailure(ended chan struct{}, err error) {
	k.mu.Lock()
	concerns := k.ended == ended
	fresh := concerns && k.failed.IsZero()
	if concerns {
		k.failed = time.Now()
	}
	k.mu.Unlock()
	if fresh && !k.cfg.IsFenced(err) && k.cfg.Context.Err() == nil {
		k.cfg.Logger.Warn("membership store is not responding; commits continue", "err", err)
	}
}
