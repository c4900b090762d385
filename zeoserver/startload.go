package zeoserver

import (
	"github.com/zeoraid/raidstorage/internal/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// startedLoad is a load that the storage, a storage.LoadStarter, answers when it can:
// no goroutine waits for it. Its reply is appended to the outbox by whoever brings the
// answer, under the outbox's lock, as order.go wants it; what cannot be done without
// waiting goes on in a goroutine: to load again, to wait for room, to answer an error.
type startedLoad struct {
	k      call
	oid    storage.OID
	before storage.TID
	mark   uint64
}

// startLoad begins a load for which there is a slot. False: the storage would have to
// wait.
func (c *conn) startLoad(k call, oid storage.OID, before storage.TID) (held storage.LoadSender, begun bool) {
	starter := c.store.starter
	if starter == nil {
		return nil, false
	}
	mark := c.out.beginLoad()
	held, begun = starter.StartLoad(oid, before, &startedLoad{k, oid, before, mark})
	if begun {
		return held, true
	}
	c.out.endLoad()
	return nil, false
}

// Loaded implements storage.LoadAnswer. It may be called after the end of the
// connection, which does not wait for it; then there is nothing to do.
func (l *startedLoad) Loaded(rev storage.Revision, err error) {
	c := l.k.c
	defer c.recoverPanic(zeowire.LoadBefore)
	o := &c.out
	o.mu.Lock()
	defer o.mu.Unlock()
	if !o.closed && (err != nil || o.queue.Len()+o.writing > o.replyLimit() || !o.reconcileLocked(l.mark, l.oid, l.before, &rev, 0)) {
		// While the outbox is open, the end of the connection has not begun to wait.
		c.group.Go(func() {
			defer c.recoverPanic(zeowire.LoadBefore)
			c.replyToLoad(l.k, l.mark, l.oid, l.before, false, rev, err)
			<-c.slots
		})
		return
	}
	o.endLoadLocked()
	if !o.closed && !l.k.async {
		err := l.k.encodeRevision(o.queue, &rev)
		o.accountLocked()
		if err != nil { // it is longer than a frame can be
			err = o.queue.Message(l.k.exception(exceptionOf(err)))
		}
		if err != nil {
			o.closeLocked()
		}
	}
	<-c.slots
}

// Flush implements storage.LoadAnswer.
func (l *startedLoad) Flush() { l.k.c.flushDirect() }
