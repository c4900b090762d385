package zeoserver

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// invalidationQueue remembers the last transactions.
type invalidationQueue struct {
	size    int
	maxOIDs int // of objects in all entries
	oids    int // in all entries
	// base is the tid after which nothing is missing; valid if known.
	base    storage.TID
	known   bool
	entries []storage.Invalidation // in tid order
	packed  storage.TID            // up to here a pack may have dropped some from the log
}

// maxQueueOIDs bounds the memory of a queue, and how long it takes to answer from it,
// while nothing is published. Who missed more is better off with an empty cache.
const maxQueueOIDs = 1 << 20

func newInvalidationQueue(size int) invalidationQueue {
	return invalidationQueue{size: size, maxOIDs: maxQueueOIDs}
}

func (q *invalidationQueue) add(tid storage.TID, oids []storage.OID) {
	q.entries = append(q.entries, storage.Invalidation{TID: tid, OIDs: oids})
	q.oids += len(oids)
	for len(q.entries) > q.size || q.oids > q.maxOIDs {
		// As ZEO does it, a client that has seen the oldest remembered transaction
		// is served; so is one that has seen the one that is forgotten now.
		q.base, q.known = q.entries[0].TID, true
		q.oids -= len(q.entries[0].OIDs)
		q.entries[0] = storage.Invalidation{}
		q.entries = q.entries[1:]
	}
}

// reset forgets everything up to tid.
func (q *invalidationQueue) reset(tid storage.TID) {
	q.base, q.known, q.entries, q.oids = tid, true, nil, 0
}

// has tells whether a transaction is remembered.
func (q *invalidationQueue) has(tid storage.TID) bool {
	_, found := slices.BinarySearchFunc(q.entries, tid, func(e storage.Invalidation, tid storage.TID) int { return cmp.Compare(e.TID, tid) })
	return found
}

// since returns the objects that changed after tid; false if that is not known, or if there is no
// transaction tid: then the client knows one that was given up since, by an operator or with a backup, and what that
// one changed is as it was.
func (q *invalidationQueue) since(tid storage.TID) (oids []storage.OID, ok bool) {
	if !q.known || tid < q.base || tid > max(q.base, q.packed) && !q.has(tid) {
		return nil, false
	}
	for i := len(q.entries) - 1; i >= 0 && q.entries[i].TID > tid; i-- {
		oids = append(oids, q.entries[i].OIDs...)
	}
	slices.Sort(oids) // a map takes many times as long, and nobody commits meanwhile
	return slices.Compact(oids), true
}

// refillTimeout bounds how long a server looks for the last transactions when it starts. Where
// another one has served until now clients wait for this one, and lack few: then it is less.
const (
	refillTimeout         = 10 * time.Second
	failoverRefillTimeout = 2 * time.Second
)

// firstWindow and windowGrowth are the times before the end at which refill looks. A log
// far away is read at a few thousand transactions a second, and with a busy one the server
// waits for all of a window to be read: so the first one is short, and the one that is
// long enough has not many times more than needed.
const (
	firstWindow  = time.Second
	windowGrowth = 16
)

// refill fills the queue from the storage's log, which ends at last. Logs are read
// forwards only, so it looks at a growing time before the end. An error leaves the
// queue with what was found, so that it is right, if short.
func (q *invalidationQueue) refill(ctx context.Context, s storage.Storage, last storage.TID) error {
	q.reset(last)
	if last == 0 {
		return nil
	}
	for window := firstWindow; ; window *= windowGrowth {
		from := storage.TID(0)
		if window < 100*365*24*time.Hour && window > 0 {
			from = storage.TIDFromTime(last.Time().Add(-window))
		}
		found := invalidationQueue{size: q.size, maxOIDs: q.maxOIDs, base: from, known: true}
		if from > 0 {
			found.base = from - 1
		}
		full, err := found.read(ctx, s, from, last)
		if err != nil {
			return err
		}
		*q = found
		if full || from == 0 {
			return nil
		}
	}
}

// read adds the transactions from ≤ tid ≤ through; full tells that there were enough.
func (q *invalidationQueue) read(ctx context.Context, s storage.Storage, from, through storage.TID) (full bool, err error) {
	for txn, err := range s.Iterate(ctx, from, through) {
		if err != nil {
			return false, err
		}
		var oids []storage.OID
		for rec, err := range txn.Records {
			if err != nil {
				return false, err
			}
			oids = append(oids, rec.OID)
		}
		q.add(txn.TID, oids)
		if txn.Status == storage.StatusPacked {
			q.packed = txn.TID
		}
		full = full || q.base >= from // one was forgotten already
	}
	return full, nil
}

// getInvalidations is what a client with a cache asks when it comes back. It answers
// from the queue or, within the invalidation age, from the log.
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

// maxLogInvalidations bounds what is looked up for a client: above that many objects
// it is better off with an empty cache.
const maxLogInvalidations = 1 << 20

func (c *conn) invalidationsOfLog(tid, through storage.TID) (zeowire.Value, error) {
	seen := make(map[storage.OID]bool)
	var oids []storage.OID
	known := tid == 0
	for txn, err := range c.store.storage.Iterate(c.ctx, tid, through) {
		if err != nil {
			return zeowire.Value{}, err
		}
		if known = known || txn.TID == tid || txn.Status == storage.StatusPacked; !known {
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
		return zeowire.None(), nil // the log ends before it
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
