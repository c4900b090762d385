package zeoserver

import (
	"github.com/zeoraid/raidstorage/internal/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// latestReply is a reply that describes the latest revision of an object.
type latestReply struct {
	value  zeowire.Value
	oid    storage.OID
	serial storage.TID // of that revision
}

// replyLatest replies with the result of read. If the client was sent a newer tid for the object
// while read ran, the result is stale and read runs again (invariant 3 in order.go). With a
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
