package zeoclient

import (
	"bytes"
	"errors"
	"fmt"
	"time"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// read is the reader goroutine. It exits when the connection closes. limit is the maximum size of a
// message.
func (c *conn) read(frames *zeowire.FrameReader, limit int64) {
	decoder := &zeowire.Decoder{Encoding: c.encoding, MaxBytes: limit}
	defer c.flushAnswers()
	begun, part := false, false // a large message has begun; it is a blob chunk
	frames.OnLarge(func(int64) error {
		if !begun {
			head, _ := c.in.Peek(40)
			begun, part = true, bytes.Contains(head, []byte(zeowire.ReceiveBlobChunk))
		}
		c.received.Add(1)
		c.lastContact.Store(time.Now().UnixNano())
		if part { // it cannot be a reply
			return nil
		}
		c.lastChunkAt.Store(max(int64(time.Since(c.connected)), 1)) // monotonic, unlike lastContact
		return nil
	})
	for first := true; ; first = false {
		if n := len(c.unflushed); n >= maxUnflushed || n > 0 && !zeowire.FrameBuffered(c.in) {
			c.flushAnswers()
		}
		body, err := frames.Next()
		if first && err == nil {
			err = c.checkPython(body)
		}
		if err != nil {
			c.fail(err)
			return
		}
		if c.isClosed() {
			c.discardInput()
			return
		}
		c.received.Add(1)
		c.lastContact.Store(time.Now().UnixNano())
		c.lastChunkAt.Store(0)
		begun = false
		decoder.MaxItems = max(maxItems, len(body)/minItemBytes)
		message, err := decoder.Message(body)
		if err != nil {
			c.fail(&ProtocolError{Server: c.server, Reason: "cannot decode message", Err: err})
			return
		}
		c.frameRetained = len(body) >= minRetainedFrame && message.IsReply()
		if c.frameRetained {
			frames.Keep()
		}
		if message.IsReply() {
			err = c.handleReply(message)
		} else {
			err = c.handleCall(message)
		}
		if err != nil {
			c.fail(err)
			return
		}
	}
}

// maxItems limits the values in a message, such as the oids of an invalidation. A long message, such
// as a whole history, may have one value for each minItemBytes.
const (
	maxItems     = 4 << 20
	minItemBytes = 4
)

// handleReply completes a call.
func (c *conn) handleReply(m zeowire.Message) error {
	id, ok := m.ID.Int()
	if !ok || id > c.ids.Load() {
		return violation(fmt.Sprintf("reply to unknown request %v", m.ID))
	}
	c.mu.Lock()
	k := c.calls[id]
	c.removeLocked(id)
	c.mu.Unlock()
	if k == nil {
		return nil // the caller has given up
	}
	var violated error
	if m.Flag == zeowire.Error {
		exc, ok := m.Exception()
		if !ok {
			violated = violation("error reply has no exception")
			exc = &zeowire.Exception{}
		}
		k.err = &exceptionError{exc: &zeowire.Exception{Class: exc.Class, Args: exc.Args.Clone(), Attrs: exc.Attrs.Clone()}}
	} else if k.load != nil {
		violated = k.load.decode(m.Args)
	} else if k.decode != nil {
		violated = k.decode(m.Args)
	}
	if v, ok := errors.AsType[violation](violated); ok {
		violated = &ProtocolError{Server: c.server, Reason: "reply to " + k.name + ": " + string(v)}
	}
	if violated != nil {
		k.err = violated
	}
	if k.load != nil {
		k.load.done(k.err)
		c.queueFlush(k.load.to)
		return violated
	}
	if k.onReply != nil {
		k.onReply(k.err)
	}
	k.decode = nil // a pendingFinish keeps the call alive, but must not keep its data
	close(k.done)
	return violated
}

// handleCall handles a call from the server.
func (c *conn) handleCall(m zeowire.Message) error {
	args, ok := m.Args.Items()
	if !ok || m.Flag != zeowire.Async {
		return violation("server call " + m.Name + " expects a reply")
	}
	switch m.Name {
	case zeowire.InvalidateTransaction:
		return c.invalidate(args)
	case zeowire.Progress:
		return c.progressed(args)
	case zeowire.Info:
		// The size is ignored, because Size queries it. But an info message that no finish of this
		// client caused indicates a pack.
		if c.expectedInfos.Add(-1) < 0 {
			c.expectedInfos.Store(0)
			c.events.packed()
		}
		if c.tap == nil {
			return nil
		}
	case zeowire.ReceiveBlobStart, zeowire.ReceiveBlobChunk, zeowire.ReceiveBlobStop:
		return c.receiveBlob(m.Name, args)
	}
	if c.tap != nil {
		return c.tap.Called(m.Name, args)
	}
	return violation(fmt.Sprintf("call of unknown method %.100q", m.Name))
}

func (c *conn) invalidate(args []zeowire.Value) error {
	if len(args) != 2 {
		return violation("malformed invalidation")
	}
	tid, ok := args[0].TID()
	items, isList := args[1].Items()
	if !ok || !isList {
		return violation("malformed invalidation")
	}
	oids := make([]storage.OID, 0, len(items))
	for _, item := range items {
		oid, ok := item.OID()
		if !ok {
			return violation("malformed invalidation")
		}
		oids = append(oids, oid)
	}
	if seen := storage.TID(c.seen.Load()); tid < seen {
		return violation(fmt.Sprintf("transaction %v arrived out of order, after %v", tid, seen))
	}
	if !c.registered {
		c.preRegisterTID = max(c.preRegisterTID, tid)
		return nil
	}
	c.advanceSeen(tid)
	c.events.invalidated(c, tid, oids)
	if c.tap != nil {
		return c.tap.Invalidated(storage.Invalidation{TID: tid, OIDs: oids})
	}
	return nil
}

// advanceSeen records that the server has announced tid. Only the reader calls it.
func (c *conn) advanceSeen(tid storage.TID) {
	if uint64(tid) > c.seen.Load() {
		c.seen.Store(uint64(tid))
	}
	c.phantom.CompareAndSwap(uint64(tid), 0) // the tid now really exists
	c.changes.Raise()
}
