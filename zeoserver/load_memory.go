package zeoserver

import (
	"context"
	"errors"

	"github.com/zeoraid/raidstorage/internal/base/latency"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/storage"
)

// A connection runs many loads at once, and only the storage knows the size of a record. A file storage therefore
// refuses to read a large one, and the load is repeated with a reservation. A remote storage delivers its records one
// after the other, and one for which the connection has no space is dropped and loaded again.
//
// Reservations are charged to the memory budget, and a connection gets little more than one while that is exhausted.
// A load waits only for its own connection. A record of any size thus gets through, and a client that does not read
// delays no other.

// maxUnreserved is the size of the largest record that needs no reservation.
const maxUnreserved = unaccountedBytes

// loadResult is the result of a load for a client.
type loadResult struct {
	storage.Revision
	err      error
	reserved int // to be released once the reply is queued; 0 after an error
}

// loadRecord loads a revision for the client. If that is large, it may wait for the client to read.
func (c *conn) loadRecord(oid storage.OID, before storage.TID) loadResult {
	ctx := c.smallLoads
	if len(c.slots) <= 1 { // the only load of a connection is spared a second attempt
		ctx = c.ctx
	}
	start := latency.StartSample()
	rev, err := c.store.storage.LoadBefore(ctx, oid, before)
	c.store.stats.loadTimes.EndSample(start)
	return c.admitRecord(oid, before, rev, err)
}

// admitRecord completes a load that has begun without a reservation, and has returned rev and err.
func (c *conn) admitRecord(oid storage.OID, before storage.TID, rev storage.Revision, err error) loadResult {
	size := len(rev.Data)
	switch refusal, refused := errors.AsType[*loadhint.LargeRecordError](err); {
	case refused:
		size = int(refusal.Size)
	case err != nil || size <= maxUnreserved:
		return loadResult{Revision: rev, err: err}
	case c.out.tryReserve(size):
		return loadResult{Revision: rev, reserved: size}
	}
	if !c.out.reserve(size) {
		return loadResult{err: context.Canceled}
	}
	again, err := c.store.storage.LoadBefore(c.ctx, oid, before)
	if err != nil {
		c.out.release(size)
		return loadResult{err: err}
	}
	return loadResult{Revision: again, reserved: size}
}

// tryReserve reserves size bytes for a record that is already in memory, unless too many others are.
func (o *outbox) tryReserve(size int) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.reserved > o.currentLimit() {
		return false
	}
	o.reserveLocked(size)
	return true
}

// reserve waits until there is space for another large reply, and reserves size bytes. It returns false if the outbox
// is closed.
func (o *outbox) reserve(size int) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	for !o.closed && (o.reserved > o.currentLimit() || o.queue.Len()+o.writing > o.replyLimit()) {
		o.awaitSpaceLocked()
	}
	if o.closed {
		return false
	}
	o.reserveLocked(size)
	return true
}

func (o *outbox) reserveLocked(size int) {
	o.reserved += size
	o.memory.charge(int64(size))
}

// release ends a reservation.
func (o *outbox) release(size int) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.releaseLocked(size)
}

func (o *outbox) releaseLocked(size int) {
	if size > 0 {
		o.reserveLocked(-size)
		o.hasSpace.Broadcast()
	}
}
