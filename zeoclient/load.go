package zeoclient

import (
	"context"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/base/pausetimer"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// LoadBefore implements [storage.Storage].
func (s *Storage) LoadBefore(ctx context.Context, oid storage.OID, before storage.TID) (storage.Revision, error) {
	before = min(before, storage.MaxTID)
	if loadhint.IsOptional(ctx) {
		return s.loadOptional(ctx, oid, before)
	}
	leave, c, err := s.enter(ctx)
	if err != nil {
		return storage.Revision{}, err
	}
	defer leave()
	if r, ok := s.cache.use(loadhint.Stream(ctx), oid, before); ok {
		return r, nil
	}
	s.cache.beginLoad(oid)
	defer s.cache.endLoad(oid)
	if s.opts.ReadAhead && c.info.readAhead {
		return s.loadAhead(ctx, c, oid, before)
	}
	return s.load(ctx, c, oid, before)
}

// load sends loadBefore, bypassing the cache.
func (s *Storage) load(ctx context.Context, c *conn, oid storage.OID, before storage.TID) (storage.Revision, error) {
	var found storage.Revision
	later := false
	k := c.newCall(zeowire.LoadBefore, func(v zeowire.Value) (err error) {
		found, later, err = s.decodeLoad(c, oid, before, v)
		return err
	})
	err := c.send(ctx, func(w *zeowire.Writer) error {
		return w.LoadBefore(zeowire.IntID(k.id), oid, before)
	}, k)
	if err == nil {
		err = c.wait(ctx, k)
	}
	if err != nil { // the reader may still be writing found and later
		return s.loadResult(c, oid, storage.Revision{}, false, err)
	}
	return s.loadResult(c, oid, found, later, nil)
}

// decodeLoad processes the reply to a load in the reader. later means that the object was created
// at or after before.
func (s *Storage) decodeLoad(c *conn, oid storage.OID, before storage.TID, v zeowire.Value) (found storage.Revision, later bool, err error) {
	if v.IsNone() {
		return found, true, nil
	}
	r, err := c.decodeRevision(v)
	if err != nil {
		return found, false, err
	}
	if r.Serial >= before || r.Next != 0 && r.Next < before {
		return found, false, violation("revision is outside the requested tid range")
	}
	s.observe(max(r.Serial, r.Next))
	s.cache.loaded(c.cacheEpoch, oid, r)
	return r, false, nil
}

// loadResult converts the outcome of a load into the result of LoadBefore.
func (s *Storage) loadResult(c *conn, oid storage.OID, found storage.Revision, later bool, err error) (storage.Revision, error) {
	if isNotFound(err) || err == nil && later {
		return storage.Revision{}, &storage.NotFoundError{OID: oid, Later: later}
	}
	if err != nil {
		return storage.Revision{}, c.mapError(zeowire.LoadBefore, err)
	}
	return found, nil
}

// decodeRevision decodes (data, serial, end or None). It runs in the reader.
func (c *conn) decodeRevision(v zeowire.Value) (r storage.Revision, err error) {
	items, _ := v.Items()
	if len(items) != 3 {
		return r, violation("expected a 3-tuple")
	}
	data, isData := items[0].Bytes()
	var isSerial, isEnd bool
	r.Serial, isSerial = items[1].TID()
	r.Next, isEnd = items[2].TID()
	if !isData || !isSerial || !isEnd && !items[2].IsNone() {
		return r, violation("fields have the wrong type")
	}
	r.Data = c.retain(data)
	return r, nil
}

// Asynchronous loads are completed by the reader, so that a load wakes no other goroutine. Each is
// completed exactly once: by its reply, by the end of the connection, or by a timeout in
// watchLoads.

// maxUnflushed is how many loads the reader completes before it lets their receivers flush.
const maxUnflushed = 64

// maxHeld is how many bytes of load requests may wait for SendLoads.
const maxHeld = 16 << 10

// startedLoad is an asynchronous load in progress.
type startedLoad struct {
	call
	s      *Storage
	c      *conn
	oid    storage.OID
	before storage.TID
	to     storage.LoadAnswer
	since  time.Time
	found  storage.Revision
	later  bool
}

var _ storage.LoadStarter = (*Storage)(nil)

// StartLoad implements [storage.LoadStarter]. It declines to start a load
// while the client is disconnected, while the send queue is long, if the
// revision is cached, or if the client reads ahead. The result is delivered
// within [Options.CallTimeout].
func (s *Storage) StartLoad(oid storage.OID, before storage.TID, to storage.LoadAnswer) (storage.LoadSender, bool) {
	before = min(before, storage.MaxTID)
	s.mu.Lock()
	c := s.conn
	if s.isClosed {
		c = nil
	}
	s.mu.Unlock()
	if c == nil || s.opts.ReadAhead && c.info.readAhead {
		return nil, false
	}
	if _, ok := s.cache.get(oid, before); ok {
		return nil, false // LoadBefore will hit the cache
	}
	l := &startedLoad{s: s, c: c, oid: oid, before: before, to: to, since: time.Now()}
	l.call = call{id: c.ids.Add(1), name: zeowire.LoadBefore, received: c.received.Load(), load: l}
	s.cache.beginLoad(oid)
	if !c.startLoad(l) {
		s.cache.endLoad(oid)
		return nil, false
	}
	return c, true
}

// SendLoads implements [storage.LoadSender].
func (c *conn) SendLoads() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.pushLocked()
}

// startLoad queues the request if there is space. It is sent by SendLoads, with the next call, or
// once maxHeld bytes are queued.
func (c *conn) startLoad(l *startedLoad) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	before := c.out.Len()
	if c.err != nil || before > maxWaiting || c.out.LoadBefore(zeowire.IntID(l.id), l.oid, l.before) != nil {
		return false
	}
	c.bytesQueued.Add(uint64(c.out.Len() - before))
	c.calls[l.id] = &l.call
	if c.watchdog == nil {
		c.watchdog = pausetimer.AfterFunc(c.timeout, c.watchLoads)
	}
	if c.out.Len() >= maxHeld {
		c.pushLocked()
	}
	return true
}

// decode processes the reply in the reader.
func (l *startedLoad) decode(v zeowire.Value) (err error) {
	l.found, l.later, err = l.s.decodeLoad(l.c, l.oid, l.before, v)
	return err
}

// done delivers the result. It is called once, with no locks held.
func (l *startedLoad) done(err error) {
	l.s.cache.endLoad(l.oid)
	l.to.Loaded(l.s.loadResult(l.c, l.oid, l.found, l.later, err))
}

// queueFlush adds the receiver of a completed load to the next flushAnswers.
func (c *conn) queueFlush(to storage.LoadAnswer) {
	c.unflushed = append(c.unflushed, to)
}

// flushAnswers flushes the receivers of the loads that the reader has completed.
func (c *conn) flushAnswers() {
	for _, to := range c.unflushed {
		to.Flush()
	}
	clear(c.unflushed)
	c.unflushed = c.unflushed[:0]
}

// failLoads completes loads with a timeout or a connection error.
func failLoads(loads []*startedLoad, err error) {
	for _, l := range loads {
		l.done(err)
		l.to.Flush()
	}
}

// watchLoads times out asynchronous loads, and fails the connection if the server was silent
// throughout. It runs on the watchdog timer, which stops when no loads remain.
func (c *conn) watchLoads() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err != nil {
		return
	}
	var late []*startedLoad
	silent := false
	coming, paused := c.receivingLarge(), c.watchdog.Paused()
	next := time.Duration(-1)
	for _, k := range c.calls {
		if k.load == nil {
			continue
		}
		k.load.since = k.load.since.Add(min(paused, time.Since(k.load.since)))
		if coming { // the message may be one of the replies
			k.load.since = time.Now()
		}
		left := c.timeout - time.Since(k.load.since)
		if left <= 0 {
			late = append(late, k.load)
			silent = silent || c.received.Load() == k.received
		} else if next < 0 || left < next {
			next = left
		}
	}
	for _, l := range late {
		c.removeLocked(l.id)
	}
	if next < 0 {
		c.watchdog = nil
	} else {
		c.watchdog.Reset(next)
	}
	err := &TimeoutError{Server: c.server, Call: zeowire.LoadBefore, After: c.timeout}
	if len(late) > 0 {
		c.wg.Go(func() { failLoads(late, err) }) // close waits for it
	}
	if silent {
		c.failLocked(err)
	}
}
