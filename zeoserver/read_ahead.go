package zeoserver

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/zeo/readahead"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// This file implements load_ahead, which answers a load and adds the objects that the client will
// probably need next. internal/zeo/readahead/README.md describes the protocol. The predictor only chooses oids:
// every revision comes from the storage, as of the last publication on the client's main connection.

// These limits matter for storages that ignore [loadhint.Optional].
const (
	maxReadAheadTime = 25 * time.Millisecond // then a reply begins no further optional load
	readAheadTimeout = 2 * time.Second       // cancels one that hangs
)

// readAhead is the state that the clients of a storage and of its historical views share.
type readAhead struct {
	model atomic.Pointer[readahead.Model] // created for the first client that reads ahead

	sent, sentBytes, used, usedBytes atomic.Int64
}

func (r *readAhead) newClient() *readahead.Client {
	if r.model.Load() == nil {
		r.model.CompareAndSwap(nil, readahead.NewModel())
	}
	return r.model.Load().NewClient()
}

// published reports a transaction to the predictor. committer is nil for a foreign one.
func (r *readAhead) published(tid storage.TID, oids []storage.OID, committer *conn) {
	model := r.model.Load()
	if model == nil {
		return
	}
	var holder, writer *readahead.Client
	if committer != nil {
		holder = committer.ahead.predictor.Load()
		writer = holder
		if l := committer.link(); l != nil { // a caching proxy loads on its feed, and does not cache its commits
			holder, writer = nil, l.feed.ahead.predictor.Load()
		}
	}
	model.Changed(tid, oids, holder)
	if writer != nil {
		writer.Committed()
	}
}

func (r *readAhead) status() ReadAheadStatus {
	return ReadAheadStatus{Sent: r.sent.Load(), SentBytes: r.sentBytes.Load(), Used: r.used.Load(), UsedBytes: r.usedBytes.Load()}
}

// predictor returns the state of c's client, or nil if read-ahead is disabled.
func (c *conn) predictor() *readahead.Client {
	if c.srv.cfg.DisableReadAhead {
		return nil
	}
	s := &c.client().ahead
	if s.predictor.Load() == nil {
		s.predictor.CompareAndSwap(nil, c.store.readAhead.newClient())
	}
	return s.predictor.Load()
}

// oids returns at most the last limit oids of argument i, a packed list.
func (a *arguments) oids(i, limit int) []storage.OID {
	packed, isBytes := a.at(i).Bytes()
	oids, ok := readahead.Unpack(packed, limit)
	if !isBytes || !ok {
		a.typeError(i, "a string of 8-byte oids")
	}
	return oids
}

func (c *conn) setHeld(k call, args *arguments) error {
	oids := args.oids(0, readahead.MaxHeld)
	if args.err != nil {
		return args.err
	}
	if p := c.predictor(); p != nil {
		p.SetHeld(oids, c.client().out.lastPublished())
	}
	k.reply(zeowire.None())
	return nil
}

func (c *conn) loadAhead(k call, args *arguments) error {
	miss := readahead.Miss{
		OID: args.oid(0), Stream: args.int(2), Used: args.oids(3, readahead.MaxUsed),
		MaxBytes: int(min(max(args.int(4), 0), readahead.MaxBytes)),
	}
	b := &batch{before: args.tidOr(1, 0), current: !args.has(1)}
	if args.err != nil {
		return args.err
	}
	if c.client() != c { // a side channel has no other calls that a load could delay
		c.fill(b, miss)
		k.replyFromReader(b.value())
		c.out.release(b.reserved)
		return nil
	}
	if err := c.acquireSlot(); err != nil {
		return err
	}
	if c.r.nextIsConcurrent(len(c.slots) == 1) { // the reader treats it like any load; see reader.go
		c.r.concurrentLeft--
		c.spawn(k.method, func() {
			c.runLoadAhead(k, b, miss)
			c.out.wake()
		})
		return nil
	}
	start := time.Now()
	seq := c.store.watchdog.enter(&c.watch)
	c.runLoadAhead(k, b, miss)
	if !c.watch.leave(seq) {
		c.out.wake()
		return errHandedOver
	}
	c.r.unsent = true
	c.r.observeLoad(time.Since(start))
	return nil
}

// runLoadAhead answers load_ahead on a main connection, in order with its invalidations. The caller
// holds a slot, which runLoadAhead releases, and must have the reply written.
func (c *conn) runLoadAhead(k call, b *batch, miss readahead.Miss) {
	defer c.recoverPanic(k.method)
	defer func() { <-c.slots }()
	mark := c.out.beginLoad()
	c.fill(b, miss)
	defer c.out.release(b.reserved)
	if err := b.queue(k, mark); err != nil {
		k.fail(err)
	}
}

// queue queues b as the reply to k, and ends the load that began at mark.
func (b *batch) queue(k call, mark uint64) error {
	o := &k.c.out
	o.lockWhenBelow(o.replyLimit(), 0)
	defer o.mu.Unlock()
	defer o.endLoadLocked()
	if o.closed || k.async {
		return nil
	}
	b.advanceLocked(&o.recent, mark, o.published)
	defer o.accountLocked()
	return o.queue.Message(zeowire.ValueReply(k.id, b.value()))
}

// batch is the reply to load_ahead. It implements [readahead.Source].
type batch struct {
	before  storage.TID
	current bool        // the client asks for the current revision, and named no tid
	asOf    storage.TID // a revision without an end tid is current as of this tid
	objects []object    // the requested object first; empty if the client must use loadBefore

	reserved int // for the requested object; see loadResult

	ctx      context.Context
	storage  storage.Storage
	clock    func() time.Time
	deadline time.Time
}

type object struct {
	oid storage.OID
	storage.Revision
}

// fill loads the requested object and the extra ones. It leaves b empty on any failure, because the
// client then repeats the load with loadBefore, which handles errors and failovers.
func (c *conn) fill(b *batch, miss readahead.Miss) {
	main, st := c.client(), c.store
	b.storage, b.asOf = st.storage, main.out.lastPublished()
	if b.current {
		b.before = b.asOf + 1
	}
	if b.before > b.asOf+1 || main.ctx.Err() != nil {
		return
	}
	requested := c.loadRecord(miss.OID, b.before)
	b.reserved = requested.reserved
	miss.Revision = b.clipped(requested.Revision, requested.err)
	if miss.Revision.Data == nil {
		return
	}
	b.objects = append(make([]object, 0, 64), object{miss.OID, miss.Revision})
	st.stats.loads.Add(1)
	main.activity.loads.Add(1)
	p := c.predictor()
	if p == nil {
		return
	}
	if c.srv.memory.exhausted() {
		miss.MaxBytes = 0
	}
	ctx, cancel := context.WithTimeout(c.ctx, readAheadTimeout)
	defer cancel()
	b.ctx, b.clock = loadhint.Optional(ctx), c.srv.cfg.Clock
	b.deadline = b.clock().Add(maxReadAheadTime)
	miss.Before = b.before
	used := p.Answer(miss, b)
	bytes := 0
	for _, o := range b.objects[1:] {
		bytes += len(o.Data)
	}
	st.readAhead.sent.Add(int64(len(b.objects) - 1))
	st.readAhead.sentBytes.Add(int64(bytes))
	st.readAhead.used.Add(used.Objects)
	st.readAhead.usedBytes.Add(used.Bytes)
}

func (o *outbox) lastPublished() storage.TID {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.published
}

// clipped returns the result of a load as of b.asOf. It has no data after an error.
func (b *batch) clipped(rev storage.Revision, err error) storage.Revision {
	if err != nil {
		return storage.Revision{}
	}
	if rev.Next > b.asOf { // a reply is never ahead of the invalidations
		rev.Next = 0
	}
	return rev
}

// Load implements [readahead.Source].
func (b *batch) Load(oid storage.OID) storage.Revision {
	if b.clock().After(b.deadline) {
		return storage.Revision{}
	}
	return b.clipped(b.storage.LoadBefore(b.ctx, oid, b.before))
}

// Send implements [readahead.Source].
func (b *batch) Send(oid storage.OID, rev storage.Revision) {
	b.objects = append(b.objects, object{oid, rev})
}

// advanceLocked brings b up to the publications since mark, which precede it on the main connection
// (rule R3). The caller holds the outbox's lock.
func (b *batch) advanceLocked(r *recentPublications, mark uint64, published storage.TID) {
	b.asOf = published
	for i := range b.objects {
		o := &b.objects[i]
		if o.Next != 0 {
			continue
		}
		var known bool
		o.Next, known = r.changedLocked(mark, o.oid, o.Serial)
		if !known || i == 0 && b.current && o.Next != 0 {
			b.objects = nil
			return
		}
	}
}

// value returns (data, serial, next, as_of, {oid: (data, serial, next)}), or None.
func (b *batch) value() zeowire.Value {
	if len(b.objects) == 0 {
		return zeowire.None()
	}
	// Three allocations hold all the values.
	ids := make([]byte, 0, 3*8*len(b.objects))
	fields := make([]zeowire.Value, 0, 3*len(b.objects))
	pairs := make([]zeowire.Value, 0, 2*len(b.objects))
	id := func(n [8]byte) zeowire.Value {
		ids = append(ids, n[:]...)
		return zeowire.Bytes(ids[len(ids)-8:])
	}
	for _, o := range b.objects {
		next := zeowire.None()
		if o.Next != 0 {
			next = id(o.Next.Bytes())
		}
		fields = append(fields, zeowire.Bytes(o.Data), id(o.Serial.Bytes()), next)
		pairs = append(pairs, id(o.oid.Bytes()), zeowire.Tuple(fields[len(fields)-3:]...))
	}
	return zeowire.Tuple(fields[0], fields[1], fields[2], zeowire.TID(b.asOf), zeowire.DictOf(pairs[2:]))
}
