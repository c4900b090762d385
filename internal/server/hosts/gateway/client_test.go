package gateway_test

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

var (
	errDisconnected = errors.New("disconnected")
	errUnresolved   = errors.New("unresolved conflicts")
)

// client makes the calls of ZEO's client one at a time, and never reconnects. It reads at the last
// tid that it was sent, and records every tid in the order of arrival.
type client struct {
	nc      net.Conn
	replies chan zeowire.Message
	ids     int64
	size    atomic.Int64 // from the last info message

	mu   sync.Mutex
	tids []storage.TID // from the registration, invalidations and finishes
}

func dial(address, name string, readOnly bool) (*client, error) {
	return dialAs("Z5", address, name, readOnly)
}

func dialAs(protocol, address, name string, readOnly bool) (*client, error) {
	nc, err := net.Dial("tcp", address)
	if err != nil {
		return nil, errors.Join(errDisconnected, err)
	}
	return register(nc, protocol, name, readOnly)
}

func register(nc net.Conn, protocol, name string, readOnly bool) (*client, error) {
	c := &client{nc: nc, replies: make(chan zeowire.Message, 1)}
	go c.read()
	var w zeowire.Writer
	_ = w.Raw([]byte(protocol))
	_, _ = nc.Write(w.Bytes())
	if _, err := c.call(zeowire.Register, zeowire.Text(name), zeowire.Bool(readOnly)); err != nil {
		c.close()
		return nil, err
	}
	return c, nil
}

// client connects to the storage "1" of h.
func (s *site) client(h *host) *client { return s.clientOf(h, "1") }

func (s *site) clientOf(h *host, name string) *client {
	s.Helper()
	c, err := dial(h.address.Load().(string), name, len(name) > 1)
	s.check(err)
	s.Cleanup(c.close)
	return c
}

func (c *client) close() {
	_ = c.nc.Close()
	for range c.replies {
	}
}

// Replies that carry a new last tid have these ids.
const publishing = 1 << 40

func (c *client) read() {
	defer close(c.replies)
	frames := zeowire.NewFrameReader(bufio.NewReader(c.nc), 1<<30)
	if _, err := frames.Next(); err != nil {
		return
	}
	for decoder := (zeowire.Decoder{Encoding: zeowire.Pickle}); ; {
		body, err := frames.Next()
		if err != nil {
			return
		}
		m, err := decoder.Message(body)
		if err != nil {
			panic(err)
		}
		if args, _ := m.Args.Items(); m.Name == zeowire.Info {
			size, _ := args[0].Get("size")
			bytes, _ := size.Int()
			c.size.Store(bytes)
		}
		tid := m.Args
		if args, _ := m.Args.Items(); m.Name == zeowire.InvalidateTransaction {
			tid = args[0]
		} else if id, _ := m.ID.Int(); id < publishing {
			tid = zeowire.None()
		}
		if tid, ok := tid.TID(); ok {
			c.mu.Lock()
			c.tids = append(c.tids, tid)
			c.mu.Unlock()
		}
		if m.IsReply() {
			m.Args = m.Args.Clone()
			c.replies <- m
		}
	}
}

func (c *client) last() storage.TID {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.tids[len(c.tids)-1]
}

func (c *client) write(m zeowire.Message) {
	w := zeowire.Writer{Encoding: zeowire.Pickle}
	_ = w.Message(m)
	_, _ = c.nc.Write(w.Bytes()) // the reader notices a failure
}

func (c *client) send(method string, args ...zeowire.Value) {
	c.ids++
	id := c.ids
	if method == zeowire.Register || method == zeowire.TPCFinish {
		id += publishing
	}
	c.write(zeowire.Call(zeowire.IntID(id), method, args...))
}

func (c *client) receive() (zeowire.Value, error) {
	timer := time.NewTimer(40 * time.Second)
	defer timer.Stop()
	select {
	case m, open := <-c.replies:
		if !open {
			return zeowire.None(), errDisconnected
		}
		if exception, failed := m.Exception(); failed && m.Flag == zeowire.Error {
			return zeowire.None(), exception
		}
		return m.Args, nil
	case <-timer.C:
		return zeowire.None(), fmt.Errorf("no reply to call %d", c.ids)
	}
}

func (c *client) call(method string, args ...zeowire.Value) (zeowire.Value, error) {
	c.send(method, args...)
	return c.receive()
}

// sync is what server-sync does before each transaction.
func (c *client) sync() error {
	_, err := c.call(zeowire.Ping)
	return err
}

func (c *client) load(oid storage.OID) (storage.Revision, error) {
	return c.loadBefore(oid, c.last()+1)
}

func (c *client) loadBefore(oid storage.OID, before storage.TID) (rev storage.Revision, err error) {
	v, err := c.call(zeowire.LoadBefore, zeowire.OID(oid), zeowire.TID(before))
	if items, _ := v.Items(); len(items) == 3 {
		data, _ := items[0].Bytes()
		rev.Data = bytes.Clone(data)
		rev.Serial, _ = items[1].TID()
		rev.Next, _ = items[2].TID()
	}
	return rev, err
}

// stage begins a transaction with one store.
func (c *client) stage(description string, oid storage.OID, serial storage.TID, data string) {
	c.write(zeowire.AsyncCall(zeowire.TPCBegin, zeowire.Int(1), zeowire.Text(""), zeowire.Bytes([]byte(description)), zeowire.Dict()))
	c.store(oid, serial, data)
}

func (c *client) store(oid storage.OID, serial storage.TID, data string) {
	c.write(zeowire.AsyncCall(zeowire.StoreA, zeowire.OID(oid), zeowire.TID(serial), zeowire.Bytes([]byte(data)), zeowire.Int(1)))
}

func (c *client) sendVote() { c.send(zeowire.Vote, zeowire.Int(1)) }

// vote also fails if the server leaves conflicts to the client.
func (c *client) vote() error {
	c.sendVote()
	reply, err := c.receive()
	items, _ := reply.Items()
	for _, item := range items {
		if _, merged := item.OID(); !merged {
			return fmt.Errorf("%w: %v", errUnresolved, reply)
		}
	}
	return err
}

func (c *client) abort() error {
	_, err := c.call(zeowire.TPCAbort, zeowire.Int(1))
	return err
}

func (c *client) sendFinish() { c.send(zeowire.TPCFinish, zeowire.Int(1)) }

func (c *client) finished() (storage.TID, error) {
	v, err := c.receive()
	tid, _ := v.TID()
	return tid, err
}

func (c *client) finish() (storage.TID, error) {
	c.sendFinish()
	return c.finished()
}

// commit replaces the revision of oid that c sees, or creates the object.
func (s *site) commit(c *client, oid storage.OID, data string) storage.TID {
	s.Helper()
	s.voted(c, oid, data)
	tid, err := c.finish()
	s.check(err)
	return tid
}

func (s *site) voted(c *client, oid storage.OID, data string) {
	s.Helper()
	s.check(c.sync())
	rev, err := c.load(oid)
	if e, ok := errors.AsType[*zeowire.Exception](err); !ok || e.Class != zeowire.ClassPOSKey {
		s.check(err)
	}
	read := c.last()
	c.stage(data, oid, rev.Serial, data)
	if err := c.vote(); err != nil {
		s.Fatalf("vote on revision %v of object %v, loaded as of %v: %v", rev.Serial, oid, read, err)
	}
}

// wantData checks what c reads after a sync.
func (s *site) wantData(c *client, oid storage.OID, want string) {
	s.Helper()
	s.check(c.sync())
	rev, err := c.load(oid)
	if err != nil || string(rev.Data) != want {
		s.Fatalf("object %v is %q, %v; want %q", oid, rev.Data, err, want)
	}
}

func (s *site) wantDisconnected(err error) {
	s.Helper()
	if !errors.Is(err, errDisconnected) {
		s.Fatalf("the call returned %v; want a disconnect", err)
	}
}
