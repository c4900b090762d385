package zeoserver

import (
	"context"
	"errors"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/latency"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// acquireSlot blocks until the connection may run another concurrent call.
func (c *conn) acquireSlot() error {
	select {
	case c.slots <- struct{}{}:
		return nil
	default:
	}
	c.out.wake() // the reader may have left replies unsent
	c.r.sendHeld()
	return c.acquire(c.slots)
}

// spawnInSlot waits for a slot, and then runs f, which answers k, in its own goroutine.
func (c *conn) spawnInSlot(k call, f func()) error {
	if err := c.acquireSlot(); err != nil {
		return err
	}
	c.spawn(k.method, func() {
		defer func() { <-c.slots }()
		f()
	})
	return nil
}

// concurrently runs f in its own goroutine and replies with the result.
func (c *conn) concurrently(k call, f func(ctx context.Context) (zeowire.Value, error)) error {
	return c.spawnInSlot(k, func() { k.finish(f(c.ctx)) })
}

// loadBefore is the hot path.
func (c *conn) loadBefore(k call, args *arguments) error {
	oid, before := args.oid(0), args.tid(1)
	if args.err != nil {
		return args.err
	}
	c.store.stats.loads.Add(1)
	c.activity.loads.Add(1)
	if err := c.acquireSlot(); err != nil {
		return err
	}
	return c.load(k, oid, before)
}

// loadConcurrently runs a load in its own goroutine.
func (c *conn) loadConcurrently(k call, oid storage.OID, before storage.TID) {
	c.r.concurrentLeft--
	c.wakeWriter()
	c.group.Go(func() { c.runLoad(k, oid, before, false) })
}

// runLoad loads and replies. The caller holds a slot, which runLoad releases.
func (c *conn) runLoad(k call, oid storage.OID, before storage.TID, inReader bool) {
	defer c.recoverPanic(zeowire.LoadBefore)
	mark := c.out.beginLoad()
	c.replyToLoad(k, mark, oid, before, inReader, c.loadRecord(oid, before))
	<-c.slots
}

// maxReloads limits how often a constantly changing object is reloaded. The client then gets a
// revision that was current a moment ago, with its end tid.
const maxReloads = 16

// replyToLoad replies with the result of a load, or reloads if the result is stale (see
// publish.go). If inReader is set, the caller is the reader and flushes the reply itself.
func (c *conn) replyToLoad(k call, mark uint64, oid storage.OID, before storage.TID, inReader bool, r loadResult) {
	asOf := before
	for try := 0; ; try++ {
		if r.err != nil {
			if c.loadFailed(k, mark, oid, before, r.err, try) {
				return
			}
			mark, asOf = c.out.retryMark(before)
		} else {
			c.out.lockWhenBelow(c.out.replyLimit(), max(len(r.Data)-r.reserved, 0))
			c.out.releaseLocked(r.reserved)
			if c.out.closed || c.out.reconcileLocked(mark, oid, before, asOf, &r.Revision, try) {
				break
			}
			mark, asOf = c.out.retryMarkLocked(before)
			c.out.mu.Unlock()
		}
		r = c.loadRecord(oid, asOf)
	}
	c.out.endLoadLocked()
	var err error
	if !c.out.closed && !k.async {
		err = k.encodeRevision(c.out.queue, &r.Revision)
		c.out.accountLocked()
		if !inReader || c.out.queue.Len() >= writeStep {
			c.out.hasWork.Signal()
		}
	}
	c.out.mu.Unlock()
	c.recycle(r.Data)
	if err != nil {
		k.fail(err)
	}
}

// reconcileLocked adjusts rev, which was loaded before asOf, to the publications of this connection.
// It sets an end tid that was published during the load, and clears one that has not been published
// yet. It returns false if the object must be reloaded.
func (o *outbox) reconcileLocked(mark uint64, oid storage.OID, before, asOf storage.TID, rev *storage.Revision, try int) bool {
	if rev.Serial > o.published && rev.Serial < asOf && o.unpublishedLocked(rev.Serial) {
		return false // a lower asOf excludes this revision, so maxReloads need not apply
	}
	if rev.Next > o.published && o.unpublishedLocked(rev.Next) {
		rev.Next = 0
		return true
	}
	if rev.Next != 0 {
		return rev.Next >= before || try >= maxReloads // otherwise it was loaded as of an earlier tid
	}
	tid, known := o.recent.changedLocked(mark, oid, rev.Serial)
	if !known || (tid != 0 && tid < before && try < maxReloads) {
		return false
	}
	rev.Next = tid
	return true
}

// loadFailed replies to a failed load. It returns false instead if the object was not found but has
// been created meanwhile.
func (c *conn) loadFailed(k call, mark uint64, oid storage.OID, before storage.TID, err error, try int) bool {
	missing, ok := notFound(err)
	if !ok || k.async && !missing.Later {
		c.out.endLoad()
		k.fail(err)
		return true
	}
	reply := k.exception(exceptionOf(err))
	if missing.Later && !k.current {
		reply = zeowire.ValueReply(k.id, zeowire.None()) // ZEO's reply if the object was created later
	}
	return k.sendUnlessStale(&reply, func(r *recentPublications) bool {
		tid, known := r.changedLocked(mark, oid, 0)
		return !known || (tid != 0 && tid < before && try < maxReloads)
	})
}

// notFound returns err if it means that an object does not exist, rather than a storage fault.
func notFound(err error) (*storage.NotFoundError, bool) {
	missing, ok := errors.AsType[*storage.NotFoundError](err)
	return missing, ok && storage.Classify(err) == storage.ClassAnswer
}

// retryMark returns the mark for reloading an object, and the tid to load it before.
func (o *outbox) retryMark(before storage.TID) (mark uint64, asOf storage.TID) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.retryMarkLocked(before)
}

func (o *outbox) retryMarkLocked(before storage.TID) (mark uint64, asOf storage.TID) {
	if o.publisher.subscribed || o.publisher.unpublished.Load() > 0 {
		before = min(before, o.published+1)
	}
	return o.recent.seq, before
}

func (c *conn) loadSerial(k call, args *arguments) error {
	oid, serial := args.oid(0), args.tid(1)
	if args.err != nil {
		return args.err
	}
	return c.spawnInSlot(k, func() {
		r := c.loadRecord(oid, serial+1)
		defer c.out.release(r.reserved)
		if r.err == nil && r.Serial != serial {
			r.err = &storage.NotFoundError{OID: oid, Serial: serial}
		}
		k.finish(zeowire.Bytes(r.Data), r.err)
	})
}

// getTID returns the serial of the current revision as of the last publication (invariant 5 in
// publish.go).
func (c *conn) getTID(k call, args *arguments) error {
	oid := args.oid(0)
	if args.err != nil {
		return args.err
	}
	return c.spawnInSlot(k, func() {
		k.replyLatest(func() (latestReply, error) {
			serial, err := c.serialBefore(oid, storage.MaxTID)
			if last, ahead := c.out.isAhead(serial); err == nil && ahead {
				serial, err = c.serialBefore(oid, last+1)
			}
			return latestReply{zeowire.TID(serial), oid, serial}, err
		})
	})
}

func (c *conn) serialBefore(oid storage.OID, before storage.TID) (storage.TID, error) {
	r := c.loadRecord(oid, before)
	c.out.release(r.reserved)
	return r.Serial, r.err
}

// startedLoad is a load that a storage.LoadStarter completes asynchronously, so that no goroutine
// waits for it. The goroutine that delivers the result appends the reply under the outbox's lock,
// as publish.go requires. Anything that could block moves to a new goroutine: reloading, waiting
// for space, and replying with an error.
type startedLoad struct {
	k      call
	oid    storage.OID
	before storage.TID
	mark   uint64
	start  time.Time // see latency.StartSample
}

// startLoad starts an asynchronous load. The caller holds a slot. begun is false if the storage
// cannot start it without blocking.
func (c *conn) startLoad(k call, oid storage.OID, before storage.TID) (held storage.LoadSender, begun bool) {
	starter := c.store.starter
	if starter == nil {
		return nil, false
	}
	mark := c.out.beginLoad()
	held, begun = starter.StartLoad(oid, before, &startedLoad{k, oid, before, mark, latency.StartSample()})
	if begun {
		return held, true
	}
	c.out.endLoad()
	return nil, false
}

// Loaded implements [storage.LoadAnswer]. The connection does not wait for it, so it may be called
// after the connection has closed, and then only cleans up.
func (l *startedLoad) Loaded(rev storage.Revision, err error) {
	c := l.k.c
	defer c.recoverPanic(zeowire.LoadBefore)
	c.store.stats.loadTimes.EndSample(l.start)
	o := &c.out
	o.mu.Lock()
	defer o.mu.Unlock()
	if !o.closed && (err != nil || o.queue.Len()+o.writing > o.replyLimit() || !o.reconcileLocked(l.mark, l.oid, l.before, l.before, &rev, 0)) {
		// While the outbox is open, serve has not begun to wait for the group.
		c.group.Go(func() {
			defer c.recoverPanic(zeowire.LoadBefore)
			c.replyToLoad(l.k, l.mark, l.oid, l.before, false, c.admitRecord(l.oid, l.before, rev, err))
			<-c.slots
		})
		return
	}
	o.endLoadLocked()
	if !o.closed && !l.k.async {
		err := l.k.encodeRevision(o.queue, &rev)
		o.accountLocked()
		if err != nil { // the record does not fit in a frame
			err = o.queue.Message(l.k.exception(exceptionOf(err)))
		}
		if err != nil {
			o.closeLocked()
		}
	}
	<-c.slots
}

// Flush implements [storage.LoadAnswer].
func (l *startedLoad) Flush() { l.k.c.flushDirect() }

// latestReply is a reply that describes the latest revision of an object.
type latestReply struct {
	value  zeowire.Value
	oid    storage.OID
	serial storage.TID // of that revision
}

// replyLatest replies with the result of read. If the client was sent a newer tid for the object
// while read ran, the result is stale and read runs again (invariant 3 in publish.go). With a
// *storage.NotFoundError, read must still name the object.
//
// After maxReloads stale results getTid answers with the newest tid that the client was sent.
// Other calls send the last result, so that a constantly changing object cannot starve them.
func (k call) replyLatest(read func() (latestReply, error)) {
	out := &k.c.out
	mark := out.beginLoad()
	for try := 0; ; try++ {
		got, err := read()
		reply := zeowire.ValueReply(k.id, got.value)
		if _, missing := notFound(err); missing && !k.async {
			reply = k.exception(exceptionOf(err))
		} else if err != nil {
			out.endLoad()
			k.fail(err)
			return
		}
		sent := k.sendUnlessStale(&reply, func(r *recentPublications) bool {
			tid, known := r.changedLocked(mark, got.oid, got.serial)
			if try < maxReloads {
				mark = r.seq
				return tid != 0 || !known
			}
			for ; tid != 0 && k.method == zeowire.GetTID; tid, _ = r.changedLocked(mark, got.oid, tid) {
				reply = zeowire.ValueReply(k.id, zeowire.TID(tid))
			}
			return false
		})
		if sent {
			return
		}
	}
}

// sendUnlessStale queues reply and ends the load that beginLoad began, unless stale returns true.
// stale runs under the same hold of the outbox's lock, so no invalidation can come between the
// check and the reply; it may replace the reply. The result is false if the caller must retry.
func (k call) sendUnlessStale(reply *zeowire.Message, stale func(*recentPublications) bool) bool {
	o := &k.c.out
	o.lockWhenBelow(o.replyLimit(), 0)
	if !o.closed && stale(&o.recent) {
		o.mu.Unlock()
		return false
	}
	o.endLoadLocked()
	var err error
	if !o.closed && !k.async {
		err = o.queue.Message(*reply)
		o.accountLocked()
		o.hasWork.Signal()
	}
	o.mu.Unlock()
	if err != nil {
		k.send(*reply, o.send) // fails again, and reports that the reply cannot be encoded
	}
	return true
}
