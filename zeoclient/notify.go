package zeoclient

import (
	"context"
	"sync"

	"github.com/zeoraid/raidstorage/internal/backoff"
	"github.com/zeoraid/raidstorage/storage"
)

// Transactions of others are told by a goroutine, in tid order. Most are told as the
// server tells of them. For some it has to look into the log: after a connection was
// lost, and where the server names no oids, as Python's does for transactions that
// delete or restore objects.

// maxPendingOIDs bounds what waits to be told; beyond it the oids are looked up later.
const maxPendingOIDs = 100_000

// notification is a transaction that became visible.
type notification struct {
	tid     storage.TID
	oids    []storage.OID
	own     bool // one of ours: not told
	fromLog bool // whatever the log has up to tid is to be told
}

// notifier hands notes to subscribers.
type notifier struct {
	wake chan struct{} // one slot: there is something in the queue

	mu          sync.Mutex // guards the fields below
	subscribers map[*subscriber]struct{}
	queue       []notification
	oids        int         // in the queue
	queued      storage.TID // the last tid that was queued
	delivered   storage.TID // all up to it is told, or ours
}

// subscriber is one Subscribe.
type subscriber struct {
	mu     sync.Mutex // held while notify runs, so that cancel can promise its end
	notify func(storage.Invalidation)
}

func (n *notifier) init() {
	n.wake, n.subscribers = make(chan struct{}, 1), map[*subscriber]struct{}{}
}

// start says that everything up to last is old.
func (n *notifier) start(last storage.TID) {
	n.mu.Lock()
	n.delivered, n.queued = last, last
	n.mu.Unlock()
}

// push queues a note; it does not wait. A tid that was queued before is left out: it
// comes from a connection that is being replaced.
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
//
// If the server lists any oids for a transaction, the list is assumed to be
// complete, although the Python server omits objects that the transaction
// deleted.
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

// deliverLoop is the goroutine that tells. It ends with ctx, which Close ends.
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
			} else if !next.own && !next.fromLog {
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

// deliverFromLog tells all transactions after the last that was told, up to the note's,
// as the log has them. It tries again until it can, or ctx ends: nothing later can be
// told before.
func (s *Storage) deliverFromLog(ctx context.Context, next notification) {
	if !s.capabilities().iterate {
		s.notifier.deliver(storage.Invalidation{TID: next.tid}) // nobody can say more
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
	for txn, err := range s.Iterate(ctx, s.notifier.lastDelivered()+1, through) {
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

// distinct returns oids without repetitions, in their order.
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
