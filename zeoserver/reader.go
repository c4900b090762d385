package zeoserver

import (
	"bufio"
	"errors"
	"fmt"
	"runtime/debug"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/netio"
	"github.com/zeoraid/raidstorage/internal/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// How calls are read.
//
// One goroutine of a connection is its reader. It runs loads itself, and writes their
// replies, all at once, when no other call is in its buffer: waking another goroutine
// costs more than a load from a file. But a load may take long, and so may a write to
// a client that does not read, and neither may hold up the calls behind it: votes,
// pings, loads of other objects. So a watchdog, see watch.go, looks at the readers while they
// are busy, and when it sees one at the same thing twice, another goroutine goes on reading.
// The late one ends with what it is at: a reply needs no reader.
//
// A storage that can begin a load and answer later, a storage.LoadStarter, is asked to:
// then nobody waits, see startload.go. Nobody watches it, as it does not wait.
//
// From another storage that takes a while for each load, because it is far away, say, several
// objects are loaded at the same time, each in a goroutine of its own, for a number of
// loads; then the reader tries again. One slow load proves nothing: where clients share the
// processors with the server, one of a hundred waits for a processor, and goroutines would
// make many more wait. Nor do they help a client that asks for one object after the other.

const (
	// slowLoad is a load that takes some times what waking a goroutine costs. When those
	// that come one after the other have taken slowLoads, the next ones run beside the
	// reader: minBeside, twice as many each time that the try after them is slow, too, and
	// at most maxBeside.
	slowLoad  = 100 * time.Microsecond
	slowLoads = time.Millisecond
	minBeside = 32
	maxBeside = 4096
	// maxAlone is how many may run beside the reader, one after the other, without another
	// load under way.
	maxAlone = 3
)

// errHandedOver ends a reader that was late: another one goes on.
var errHandedOver = errors.New("another goroutine reads")

// reader is what belongs to the reader, and is handed over with the reading.
type reader struct {
	in         *bufio.Reader
	frames     *zeowire.FrameReader
	decoder    zeowire.Decoder
	registered bool
	slowFor    time.Duration        // what the last loads took, if all of them were slow
	beside     int                  // how many of the next loads run beside the reader
	lastBeside int                  // how many these were at the last slow load, 0 after a quick one
	alone      int                  // how many of them had no other load beside them
	unsent     bool                 // replies are in the outbox that the writer was not told of
	held       []storage.LoadSender // of loads that were begun and are to be sent
	memory     share                // of the last message, if it was large
}

// hold has the load sent with those that are read after it.
func (r *reader) hold(held storage.LoadSender) {
	if held != nil && !slices.Contains(r.held, held) {
		r.held = append(r.held, held)
	}
}

// sendHeld sends the loads that are held back.
func (r *reader) sendHeld() {
	for len(r.held) > 0 {
		n := len(r.held) - 1
		held := r.held[n]
		r.held[n] = nil
		r.held = r.held[:n] // first, as it may panic
		held.SendLoads()
	}
}

// took learns from a load how long they take.
func (r *reader) took(d time.Duration) {
	if d <= slowLoad {
		r.slowFor, r.lastBeside = 0, 0
		return
	}
	r.slowFor += d
	if r.slowFor > slowLoads || r.lastBeside > 0 {
		r.slow()
	}
}

// slow has the next loads run beside the reader.
func (r *reader) slow() {
	r.lastBeside = min(max(2*r.lastBeside, minBeside), maxBeside)
	r.beside = r.lastBeside
}

// look is called when the watchdog has found the reader late.
func (c *conn) look() {
	if c.watch.leave(c.watch.late.Load()) {
		c.handOver()
	}
}

// handOver starts another reader. The late one is in the group or is serve itself, which
// waits for the end of the last one.
func (c *conn) handOver() {
	c.r.slow()
	c.wakeWriter()
	c.group.Go(func() {
		if err := c.readCalls(); !errors.Is(err, errHandedOver) {
			c.endReading(err)
			close(c.readEnd)
		}
	})
}

// readCalls reads calls until the connection ends, or another goroutine reads.
func (c *conn) readCalls() (err error) {
	defer func() {
		if p := recover(); p != nil {
			c.logger().Error("bug: method panicked", "reason", fmt.Sprint(p), "stack", string(debug.Stack()))
			err = errors.New("method failed")
		}
		if !errors.Is(err, errHandedOver) {
			if c.r.registered {
				c.store.watchdog.remove(&c.watch)
			}
			defer c.guard(zeowire.LoadBefore)
			c.r.sendHeld()
		}
	}()
	for {
		if (c.r.unsent || len(c.r.held) > 0) && !zeowire.FrameBuffered(c.r.in) {
			c.r.sendHeld()
			if c.r.unsent {
				if err := c.flush(); err != nil {
					return err
				}
			}
		}
		if c.r.memory.held > 0 {
			if err := c.forgetLarge(); err != nil {
				return err
			}
		}
		body, err := c.r.frames.Next()
		if tooLong, ok := errors.AsType[*zeowire.FrameError](err); ok && c.r.registered {
			if err := c.refuseLong(tooLong); err != nil {
				return err
			}
			continue
		}
		if err != nil {
			return err
		}
		m, err := c.r.decoder.Message(body)
		if err != nil {
			return err
		}
		if c.r.decoder.Encoding != c.encoding {
			c.learnDialect(m.Python2())
		}
		if n := c.r.decoder.Size(); n > uncounted {
			c.srv.memory.add(&c.r.memory, int64(n))
		}
		if n, ok := m.ID.Int(); ok && n == zeowire.KeepAliveID {
			continue
		}
		if m.Name != zeowire.LoadBefore { // other calls may wait
			c.r.sendHeld()
			if c.r.unsent {
				c.wakeWriter()
			}
			c.out.awaitReplies()
		}
		if err := c.dispatch(m); err != nil {
			return err
		}
		if !c.r.registered && c.store != nil {
			c.r.registered = true
			c.store.watchdog.add(&c.watch)
			if c.r.in.Buffered() == 0 { // else it goes on as it is
				c.r.in.Reset(netio.Reader(c.nc))
			}
			c.r.frames.SetLimit(c.srv.cfg.MaxFrameBytes)
			c.r.frames.OnLarge(c.receiveLarge)
			c.r.decoder = zeowire.Decoder{Encoding: c.encoding, MaxBytes: c.srv.cfg.MaxFrameBytes}
			if err := c.nc.SetReadDeadline(time.Time{}); err != nil {
				return err
			}
		}
	}
}

// learnDialect is for the first message, which tells whether the client is one of Python 2.
func (c *conn) learnDialect(python2 bool) {
	if python2 {
		c.encoding = zeowire.Pickle2
		c.out.setEncoding(zeowire.Pickle2)
	}
	c.r.decoder.Encoding = c.encoding
}

// receiveLarge is called while a large message is read: it waits for the memory, and bounds
// the time in which the next part of it comes.
func (c *conn) receiveLarge(size int64) error {
	if err := c.srv.memory.grow(c.dead, &c.r.memory, size); err != nil {
		return err
	}
	return c.nc.SetReadDeadline(time.Now().Add(c.srv.cfg.WriteTimeout))
}

// keepMessage is the largest buffer of a message that is kept for the next one.
const keepMessage = 1 << 20

// forgetLarge gives back what the last message took, when it is done with.
func (c *conn) forgetLarge() error {
	most := keepMessage
	if c.srv.memory.tight() {
		most = uncounted
	}
	c.r.decoder.Trim()
	c.srv.memory.shrink(&c.r.memory, int64(c.r.frames.Trim(most)))
	return c.nc.SetReadDeadline(time.Time{})
}

// wakeWriter has the writer send what the reader has left unsent.
func (c *conn) wakeWriter() {
	c.r.unsent = false
	c.out.wake()
}

// flush sends what the reader has left unsent.
func (c *conn) flush() error {
	c.r.unsent = false
	turn := c.store.watchdog.enter(&c.watch)
	err := c.out.flush(c.nc, c.srv.cfg.WriteTimeout)
	late := !c.watch.leave(turn)
	if err != nil {
		c.close(c.writeError(err))
	}
	if late {
		return errHandedOver
	}
	return err
}

// nextBeside tells whether the next load runs beside the reader. Alone: no other load is under way.
func (r *reader) nextBeside(alone bool) bool {
	if r.beside == 0 {
		return false
	}
	if !alone {
		r.alone = 0
	} else if r.alone++; r.alone > maxAlone {
		r.alone, r.slowFor, r.beside, r.lastBeside = 0, 0, 0, 0
	}
	return r.beside > 0
}

// load starts a load, or runs it, in the reader's goroutine or beside it.
func (c *conn) load(k call, oid storage.OID, before storage.TID) error {
	if held, begun := c.startLoad(k, oid, before); begun {
		c.r.hold(held)
		return nil
	}
	c.r.sendHeld()
	if c.r.nextBeside(len(c.slots) == 1) {
		c.loadBeside(k, oid, before)
		return nil
	}
	start := time.Now()
	turn := c.store.watchdog.enter(&c.watch)
	c.guardedLoad(k, oid, before, true)
	if !c.watch.leave(turn) {
		c.out.wake()
		return errHandedOver
	}
	c.r.unsent = true
	c.r.took(time.Since(start))
	return nil
}
