package zeoclient

import (
	"context"
	"sync"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/storage"
)

// One goroutine reports other clients' transactions to subscribers, in tid order. Most come from
// invalidations. It reads the server's log after a reconnect, and for the invalidations of the
// Python server, which omit deleted and restored objects.

// maxPendingOIDs limits the oids in the queue. Beyond it, oids are dropped and later read from the
// log.
const maxPendingOIDs = 100_000

// notification is a committed transaction in the queue.
type notification struct {
	tid     storage.TID
	oids    []storage.OID
	own     bool // committed by this client, and not reported
	fromLog bool // report everything in the log up to tid
}

// notifier queues notifications for subscribers.
type notifier struct {
	wake chan struct{} // signals a nonempty queue; capacity 1

	mu          sync.Mutex // guards the fields below
	subscribers map[*subscriber]struct{}
	queue       []notification
	oids        int         // in the queue
	queued      storage.TID // the last tid that was queued
	delivered   storage.TID // everything up to this tid has been reported or skipped
}

// subscriber is a registration by Subscribe.
type subscriber struct {
	mu     sync.Mutex // held while notify runs, so that cancel waits for it
	notify func(storage.Invalidation)
}

func (n *notifier) init() {
	n.wake, n.subscribers = make(chan struct{}, 1), map[*subscriber]struct{}{}
}

// start skips all transactions up to last.
func (n *notifier) start(last storage.TID) {
	n.mu.Lock()
	n.delivered, n.queued = last, last
	n.mu.Unlock()
}

// push queues a notification without blocking. It ignores a tid that is not new, which comes from a
// connection that is being replaced.
func (n *notifier) push(next notification) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if next.tid <= n.queued {
		return
	}
	n.queued = next.tid
	if n.oids+len(next.oids) > maxPendingOIDs {
		next.oids, next.fromLog = nil, !next.own
	}
	if last := len(n.queue) - 1; last >= 0 &&
		(next.fromLog && n.queue[last].fromLog || next.own && n.queue[last].own) {
		n.queue[last].tid = next.tid
		return
	}
	n.queue = append(n.queue, next)
	n.oids += len(next.oids)
	select {
	case n.wake <- struct{}{}:
	default:
	}
}

// Subscribe implements [storage.Notifier]. After a reconnect, it also
// reports the missed transactions, which it reads from the server's log. A
// transaction of this client whose commit Finish could not confirm is reported
// like another client's.
func (s *Storage) Subscribe(notify func(storage.Invalidation)) (cancel func()) {
	sub := &subscriber{notify: notify}
	s.notifier.mu.Lock()
	s.notifier.subscribers[sub] = struct{}{}
	s.notifier.mu.Unlock()
	return func() {
		s.notifier.mu.Lock()
		delete(s.notifier.subscribers, sub)
		s.notifier.mu.Unlock()
		sub.mu.Lock()
		sub.notify = nil
		sub.mu.Unlock()
	}
}

// deliverLoop delivers notifications until Close cancels ctx.
func (s *Storage) deliverLoop(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-s.notifier.wake:
		}
		for {
			next, ok := s.notifier.next()
			if !ok {
				break
			}
			if next.fromLog && s.notifier.hasSubscribers() {
				s.deliverFromLog(ctx, next)
				if ctx.Err() != nil {
					return
				}
			} else if !next.own && !next.fromLog && s.notifier.hasSubscribers() {
				s.notifier.deliver(storage.Invalidation{TID: next.tid, OIDs: distinct(next.oids)})
			}
			s.notifier.markDelivered(next.tid)
		}
	}
}

func (n *notifier) next() (notification, bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if len(n.queue) == 0 {
		n.queue = nil
		return notification{}, false
	}
	first := n.queue[0]
	n.queue = n.queue[1:]
	n.oids -= len(first.oids)
	return first, true
}

func (n *notifier) hasSubscribers() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return len(n.subscribers) > 0
}

func (n *notifier) markDelivered(tid storage.TID) {
	n.mu.Lock()
	n.delivered = max(n.delivered, tid)
	n.mu.Unlock()
}

func (n *notifier) lastDelivered() storage.TID {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.delivered
}

func (n *notifier) deliver(inv storage.Invalidation) {
	n.mu.Lock()
	all := make([]*subscriber, 0, len(n.subscribers))
	for sub := range n.subscribers {
		all = append(all, sub)
	}
	n.mu.Unlock()
	for _, sub := range all {
		sub.mu.Lock()
		if sub.notify != nil {
			sub.notify(inv)
		}
		sub.mu.Unlock()
	}
}

// deliverFromLog reads the log and delivers all undelivered transactions up to next.tid. It retries
// until ctx is done, because later notifications cannot be delivered first.
func (s *Storage) deliverFromLog(ctx context.Context, next notification) {
	if !s.capabilities().iterate {
		s.notifier.deliver(storage.Invalidation{TID: next.tid}) // the oids cannot be determined
		return
	}
	retry := backoff.Backoff{Min: firstBackoff, Max: lastBackoff}
	for {
		err := s.deliverRange(ctx, next.tid)
		if err == nil {
			return
		}
		s.opts.Logger.Debug("cannot read other clients' transactions yet", "server", s.opts.Name, "tid", next.tid, "err", err)
		if retry.Wait(ctx) != nil {
			return
		}
	}
}

func (s *Storage) deliverRange(ctx context.Context, through storage.TID) error {
	for txn, err := range s.Iterate(loadhint.IgnoreBlobs(ctx), s.notifier.lastDelivered()+1, through) {
		if err != nil {
			return err
		}
		var oids []storage.OID
		for rec, err := range txn.Records {
			if err != nil {
				return err
			}
			oids = append(oids, rec.OID)
		}
		s.oids.stored(oids)
		s.notifier.deliver(storage.Invalidation{TID: txn.TID, OIDs: distinct(oids)})
		s.notifier.markDelivered(txn.TID)
	}
	return nil
}

// distinct returns oids in order, without duplicates.
func distinct(oids []storage.OID) []storage.OID {
	seen := make(map[storage.OID]struct{}, len(oids))
	kept := make([]storage.OID, 0, len(oids))
	for _, oid := range oids {
		if _, twice := seen[oid]; !twice {
			seen[oid] = struct{}{}
			kept = append(kept, oid)
		}
	}
	return kept
}
