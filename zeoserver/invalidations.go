package zeoserver

import (
	"cmp"
	"context"
	"iter"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// invalidationQueue remembers the objects of the most recent transactions, for clients that
// reconnect.
type invalidationQueue struct {
	size    int
	maxOIDs int // limit on oids
	oids    int // total of all entries
	// base is the tid after which the queue is complete. It is valid if known is set.
	base    storage.TID
	known   bool
	entries []storage.Invalidation // in tid order
	packed  storage.TID            // a pack may have removed transactions up to this tid
}

// maxQueueOIDs limits the memory of a queue, and the time for which a query blocks publications. A
// client that missed more is better off with an empty cache.
const maxQueueOIDs = 1 << 20

func newInvalidationQueue(size int) invalidationQueue {
	return invalidationQueue{size: size, maxOIDs: maxQueueOIDs}
}

func (q *invalidationQueue) add(tid storage.TID, oids []storage.OID) {
	q.entries = append(q.entries, storage.Invalidation{TID: tid, OIDs: oids})
	q.oids += len(oids)
	for len(q.entries) > q.size || q.oids > q.maxOIDs {
		// A client whose last transaction is the evicted one can still be served.
		q.base, q.known = q.entries[0].TID, true
		q.oids -= len(q.entries[0].OIDs)
		q.entries[0] = storage.Invalidation{}
		q.entries = q.entries[1:]
	}
}

// reset empties the queue, which is then complete after tid.
func (q *invalidationQueue) reset(tid storage.TID) {
	q.base = tid
	q.known = true
	q.entries = nil
	q.oids = 0
}

// has reports whether the queue contains tid.
func (q *invalidationQueue) has(tid storage.TID) bool {
	_, found := slices.BinarySearchFunc(q.entries, tid, func(e storage.Invalidation, tid storage.TID) int {
		return cmp.Compare(e.TID, tid)
	})
	return found
}

// since returns the objects that changed after tid. It returns false if the queue does not reach
// back that far, or if there is no transaction tid. In the second case the client may have seen a
// transaction that an operator or a restore has since discarded, so its cache is unusable. Such a
// transaction cannot be distinguished from one that a pack has removed.
func (q *invalidationQueue) since(tid storage.TID) (oids []storage.OID, ok bool) {
	if !q.known || tid < q.base || tid > q.base && !q.has(tid) {
		return nil, false
	}
	for i := len(q.entries) - 1; i >= 0 && q.entries[i].TID > tid; i-- {
		oids = append(oids, q.entries[i].OIDs...)
	}
	slices.Sort(oids) // much faster than a map, and commits are blocked meanwhile
	return slices.Compact(oids), true
}

// The refill at startup reads the last transaction unless the storage is silent for one of these
// times, because a gateway that has missed it would have to disconnect its clients (rule W5). Earlier
// transactions get what is left of that time. It is shorter after a failover, when clients are waiting
// and have missed few transactions.
const (
	refillTimeout         = 10 * time.Second
	failoverRefillTimeout = 2 * time.Second
)

// refill fills the queue from the storage's log, which ends at last. It reads each transaction once,
// in growing parts from the end (rule N2). After an error the queue is short but correct.
func (q *invalidationQueue) refill(ctx context.Context, s storage.Storage, last storage.TID, timeout time.Duration) error {
	q.reset(last)
	patient, cancel := deadline.WithTimeout(ctx, timeout)
	defer cancel()
	hurried, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	earlier, stop := iter.Pull2(compare.Backward(patient, s, last))
	defer stop()
	for ctx := patient; q.base > 0 && len(q.entries) < q.size; ctx = hurried {
		after := q.base
		for n := min(max(1, len(q.entries)), q.size-len(q.entries)); n > 0 && after > 0; {
			tid, err, _ := earlier() // 0 before the first transaction
			if err = cmp.Or(err, ctx.Err()); err != nil {
				return err
			}
			if tid < q.base {
				after, n = tid, n-1
			}
		}
		if more, err := q.prepend(ctx, s, after); !more {
			return err
		}
	}
	return nil
}

// prepend adds the transactions between after and the oldest entry. more is false if the queue cannot
// reach back further: it is full, or the log has changed.
func (q *invalidationQueue) prepend(ctx context.Context, s storage.Storage, after storage.TID) (more bool, err error) {
	part := invalidationQueue{size: q.size, maxOIDs: q.maxOIDs, base: after, known: true, packed: q.packed}
	end := after
	for txn, err := range s.Iterate(loadhint.IgnoreBlobs(ctx), after, q.base) {
		if err != nil {
			return false, err
		}
		end = txn.TID
		if txn.Status == storage.StatusPacked {
			part.packed = max(part.packed, txn.TID)
		}
		if txn.TID == after {
			continue
		}
		var oids []storage.OID
		for rec, err := range txn.Records {
			if err != nil {
				return false, err
			}
			oids = append(oids, rec.OID)
			deadline.Report(ctx)
		}
		part.add(txn.TID, oids)
	}
	if end != q.base && len(q.entries) > 0 {
		return false, nil
	}
	for _, e := range q.entries {
		part.add(e.TID, e.OIDs)
	}
	*q = part
	return q.base == after, nil
}

// getInvalidations tells a reconnecting client which cached objects have changed. It uses the queue
// or, within the invalidation age, the log.
func (c *conn) getInvalidations(k call, args *arguments) error {
	tid := args.tid(0)
	if args.err != nil {
		return args.err
	}
	return c.replyAsLeader(k, func() (rest func()) {
		var through storage.TID
		answered := false
		c.store.publisher.withLock(func(o *publisher) {
			through = o.last
			if oids, ok := o.queue.since(tid); ok {
				answered = true
				k.reply(zeowire.Tuple(zeowire.TID(max(tid, through)), c.changedList(oids)))
			}
		})
		if answered {
			return nil
		}
		age := c.srv.cfg.InvalidationAge
		if age == 0 || c.srv.cfg.Clock().Sub(tid.Time()) >= age {
			k.reply(zeowire.None())
			return nil
		}
		return func() { k.finish(c.invalidationsOfLog(tid, through)) }
	})
}

// maxLogInvalidations limits the objects that are collected from the log. A client that missed more
// is better off with an empty cache.
const maxLogInvalidations = 1 << 20

func (c *conn) invalidationsOfLog(tid, through storage.TID) (zeowire.Value, error) {
	seen := make(map[storage.OID]bool)
	var oids []storage.OID
	known := tid == 0
	for txn, err := range c.store.storage.Iterate(loadhint.IgnoreBlobs(c.ctx), tid, through) {
		if err != nil {
			return zeowire.Value{}, err
		}
		if known = known || txn.TID == tid; !known {
			return zeowire.None(), nil // see invalidationQueue.since
		}
		if txn.TID == tid {
			continue
		}
		for rec, err := range txn.Records {
			if err != nil {
				return zeowire.Value{}, err
			}
			if !seen[rec.OID] {
				seen[rec.OID] = true
				oids = append(oids, rec.OID)
			}
		}
		if len(oids) > maxLogInvalidations {
			return zeowire.None(), nil
		}
	}
	if !known {
		return zeowire.None(), nil // the log ends before tid
	}
	return zeowire.Tuple(zeowire.TID(through), c.changedList(oids)), nil
}

func oidList(oids []storage.OID) zeowire.Value {
	items := make([]zeowire.Value, len(oids))
	for i, oid := range oids {
		items[i] = zeowire.OID(oid)
	}
	return zeowire.List(items...)
}
