package zeoclient

import (
	"context"
	"time"

	"github.com/zeoraid/raidstorage/internal/pausetimer"
	"github.com/zeoraid/raidstorage/internal/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// LoadBefore implements [storage.Storage].
func (s *Storage) LoadBefore(ctx context.Context, oid storage.OID, before storage.TID) (storage.Revision, error) {
	before = min(before, storage.MaxTID)
	leave, c, err := s.enter(ctx)
	if err != nil {
		return storage.Revision{}, err
	}
	defer leave()
	if r, ok := s.cache.get(oid, before); ok {
		return r, nil
	}
	s.cache.beginLoad(oid)
	defer s.cache.endLoad(oid)
	return s.load(ctx, c, oid, before)
}

// load asks the server.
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
	if err != nil { // who has given up must not look at what the reader may be writing
		return s.loadResult(c, oid, storage.Revision{}, false, err)
	}
	return s.loadResult(c, oid, found, later, nil)
}

// decodeLoad reads the reply to a load, in the reader. Later tells that the object is
// younger.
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

// loadResult is what a load returns after its reply, or an error.
func (s *Storage) loadResult(c *conn, oid storage.OID, found storage.Revision, later bool, err error) (storage.Revision, error) {
	if isNotFound(err) || err == nil && later {
		return storage.Revision{}, &storage.NotFoundError{OID: oid, Later: later}
	}
	if err != nil {
		return storage.Revision{}, c.mapError(zeowire.LoadBefore, err)
	}
	return found, nil
}

// decodeRevision reads (data, serial, end or None), in the reader.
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

// Loads that are begun and answered later, by the reader: nobody waits for them, so that
// a load wakes no goroutine but those that read. Each is answered once: by the server's
// reply, by the end of the connection, or by watchLoads, when it has taken too long.

// maxUnflushed is how many answers are given before those who got them may send them.
const maxUnflushed = 64

// maxHeld is how many bytes of loads wait for SendLoads.
const maxHeld = 16 << 10

// startedLoad is a load that will be answered.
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
// while the client is disconnected, while the send queue is long, or if the
// revision is cached. The result is delivered within [Options.CallTimeout].
func (s *Storage) StartLoad(oid storage.OID, before storage.TID, to storage.LoadAnswer) (storage.LoadSender, bool) {
	before = min(before, storage.MaxTID)
	s.mu.Lock()
	c := s.conn
	if s.isClosed {
		c = nil
	}
	s.mu.Unlock()
	if c == nil {
		return nil, false
	}
	if _, ok := s.cache.get(oid, before); ok {
		return nil, false // LoadBefore finds it, too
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

// SendLoads implements storage.LoadSender.
func (c *conn) SendLoads() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.pushLocked()
}

// startLoad queues the call, if there is room. It is sent by SendLoads, with the next
// call, or when there are many.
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

// decode reads the reply, in the reader.
func (l *startedLoad) decode(v zeowire.Value) (err error) {
	l.found, l.later, err = l.s.decodeLoad(l.c, l.oid, l.before, v)
	return err
}

// done answers. It is called once, without locks.
func (l *startedLoad) done(err error) {
	l.s.cache.endLoad(l.oid)
	l.to.Loaded(l.s.loadResult(l.c, l.oid, l.found, l.later, err))
}

// queueFlush notes an answer of the reader's; they are flushed together.
func (c *conn) queueFlush(to storage.LoadAnswer) {
	c.unflushed = append(c.unflushed, to)
}

// flushAnswers has the answers sent which the reader has given.
func (c *conn) flushAnswers() {
	for _, to := range c.unflushed {
		to.Flush()
	}
	clear(c.unflushed)
	c.unflushed = c.unflushed[:0]
}

// failLoads answers loads whose connection has ended, or which are too late.
func failLoads(loads []*startedLoad, err error) {
	for _, l := range loads {
		l.done(err)
		l.to.Flush()
	}
}

// watchLoads ends loads that have taken too long, and the connection if not a word was
// heard meanwhile. It is the watchdog's, who rests when no loads are left.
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
		if coming { // the message may be one of the answers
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
