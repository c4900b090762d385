package zeoserver_test

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"io"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoserver"
)

func TestBothEncodingsWorkWhicheverIsAnnounced(t *testing.T) {
	t.Parallel()
	for _, msgpack := range []bool{false, true} {
		srv := serve(t, zeoserver.Config{Msgpack: msgpack})
		var last storage.TID
		for i, enc := range []zeowire.Encoding{zeowire.Pickle, zeowire.Msgpack} {
			c := srv.dial(t, enc)
			if v := c.must("register", text("1"), zeowire.Bool(false)); !v.Equal(zeowire.TID(last)) {
				t.Errorf("register: %v, want %v", v, last)
			}
			last = c.commit(write{uint64(i + 1), 0, "x"})
			if got, _, _ := c.load(uint64(i+1), storage.MaxTID); got != "x" {
				t.Errorf("loaded %q", got)
			}
		}
	}
}

func TestRUOK(t *testing.T) {
	t.Parallel()
	srv := serve(t, zeoserver.Config{Storages: map[string]storage.Storage{"1": memstorage.New("a"), "two": memstorage.New("b")}})
	srv.connect(t)
	nc := rawDial(t, srv)
	frames := zeowire.NewFrameReader(bufio.NewReader(nc), 0)
	frames.Next()
	writeFrame(t, nc, zeowire.RUOK())
	body, err := frames.Next()
	if err != nil {
		t.Fatal(err)
	}
	var got map[string]map[string]any
	if err := json.Unmarshal(body, &got); err != nil {
		t.Fatal(err)
	}
	want := map[string]any{
		"connections": 1.0, "loads": 0.0, "stores": 0.0, "commits": 0.0, "aborts": 0.0, "active_txns": 0.0,
		"lock_time": nil, "conflicts": 0.0, "conflicts_resolved": 0.0, "start": got["1"]["start"], "waiting": 0.0,
		"timeout-thread-is-alive": "stub", "last-transaction": "0000000000000000",
	}
	if diff := cmp.Diff(got["1"], want); diff != "" {
		t.Error(diff)
	}
	if start, _ := got["1"]["start"].(string); len(start) != len(time.ANSIC) {
		t.Errorf("start is %q", start)
	}
	if len(got) != 2 {
		t.Errorf("%d storages", len(got))
	}
	if _, err := frames.Next(); !errors.Is(err, io.EOF) {
		t.Errorf("not closed: %v", err)
	}
}

func rawDial(t testing.TB, srv *server) net.Conn {
	t.Helper()
	nc, err := srv.open()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { nc.Close() })
	nc.SetDeadline(time.Now().Add(eventTimeout))
	return nc
}

func writeFrame(t testing.TB, nc net.Conn, body []byte) {
	t.Helper()
	if _, err := nc.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(body))), body...)); err != nil {
		t.Fatal(err)
	}
}

func TestRegistrationIsRefusedAndTriedAgain(t *testing.T) {
	t.Parallel()
	srv := serve(t, zeoserver.Config{ReadOnly: true})
	c := srv.dial(t, zeowire.Pickle)
	c.fails(zeowire.ClassValueError, "register", text("nope"), zeowire.Bool(false))
	c.fails(zeowire.ClassReadOnly, "register", text("1"), zeowire.Bool(false))
	c.must("register", text("1"), zeowire.Bool(true))
	for name, args := range map[string][]zeowire.Value{
		"new_oids":   {number(5)},
		"tpc_begin":  {number(1), data("u"), data("d"), zeowire.Dict()},
		"vote":       {number(1)},
		"tpc_finish": {number(1)},
		"tpc_abort":  {number(1)},
		"storea":     {oid(1), tid(0), data("x"), number(1)},
	} {
		c.fails(zeowire.ClassReadOnly, name, args...)
	}
	c.must("ping")
	c.begin("register", text("1"), zeowire.Bool(true))
	c.closed()
}

func TestAReadOnlyStorageRefusesWriters(t *testing.T) {
	t.Parallel()
	srv := serve(t, serving(readOnly{memstorage.New("mem")}))
	c := srv.dial(t, zeowire.Msgpack)
	c.fails(zeowire.ClassReadOnly, "register", text("1"), zeowire.Bool(false))
	c.must("register", text("1"), zeowire.Bool(true))
	c.must("get_info")
}

func TestInfoAndStatusOverTheWire(t *testing.T) {
	t.Parallel()
	srv := serve(t, zeoserver.Config{})
	c := srv.connect(t)
	c.commit(write{1, 0, "x"})
	info := c.must("get_info")
	for key, want := range map[string]zeowire.Value{
		"length": number(1), "name": text("mem"), "supportsUndo": zeowire.Bool(true), "supports_record_iternext": zeowire.Bool(true),
	} {
		if got, _ := info.Get(key); !got.Equal(want) {
			t.Errorf("%s is %v, want %v", key, got, want)
		}
	}
	interfaces, _ := info.Get("interfaces")
	for _, name := range []string{"IStorageRestoreable", "IStorageIteration", "IStorageUndoable", "IBlobStorage", "IStorageCurrentRecordIteration", "IExternalGC"} {
		if !strings.Contains(interfaces.String(), name) {
			t.Errorf("%s is not in %v", name, interfaces)
		}
	}
	status := c.must("server_status")
	if v, _ := status.Get("commits"); !v.Equal(number(1)) {
		t.Errorf("status %v", status)
	}
	c.must("set_client_label", text("the label"))
	c.fails(zeowire.ClassAttributeError, "new_oid")
	oids := oidsOf(t, c.must("new_oids"))
	if len(oids) != 100 || oids[0] == 0 {
		t.Errorf("oids %v", oids)
	}
	if got := oidsOf(t, c.must("new_oids", number(1000))); len(got) != 100 || got[0] <= oids[99] {
		t.Errorf("oids %v", got)
	}
	if got := oidsOf(t, c.must("new_oids", number(-1))); len(got) != 1 {
		t.Errorf("oids %v", got)
	}
	// The log names the call that closed the connection.
	c.begin("no_such_method")
	c.closed()
	srv.until(t, "no connection", func(st zeoserver.Status) bool { return st.Connections == 0 })
}

func TestInvalidCallsAreRejected(t *testing.T) {
	t.Parallel()
	srv := serve(t, zeoserver.Config{MaxFrameBytes: 1 << 20})
	c := srv.connect(t)
	c.fails(zeowire.ClassTypeError, "loadBefore", oid(1))
	c.fails(zeowire.ClassTypeError, "loadBefore", oid(1), number(1))
	c.fails(zeowire.ClassTypeError, "loadBefore", data("short"), tid(1))
	c.fails(zeowire.ClassTypeError, "iterator_gc", number(1))
	c.fails(zeowire.ClassTypeError, "pack", text("now"))
	c.fails(zeowire.ClassTypeError, "storea", oid(1), tid(0), number(3), number(1))
	c.fails(zeowire.ClassKeyError, "iterator_next", number(7))
	c.fails(zeowire.ClassKeyError, "iterator_record_next", number(7))
	c.fails(zeowire.ClassKeyError, "iterator_record_start", number(7), tid(1))
	c.fails(zeowire.ClassAssertionError, "storeBlobChunk", data("x"))
	c.tpcBegin(1)
	c.fails(zeowire.ClassUnsupported, "storeBlobShared", oid(1), tid(0), data("x"), text("f.tmp"), number(1))
	c.w.Message(zeowire.KeepAlive())
	c.must("ping")

	for name, send := range map[string]func(*client){
		"a call before registration":    func(c *client) { c.begin("ping") },
		"an async call of a wrong type": func(c *client) { c.registered().queue("storea", number(1), number(1), number(1), number(1)); c.flush() },
		"an async call without a begin": func(c *client) { c.registered().queue("storea", oid(1), tid(0), data("x"), number(1)); c.flush() },
		"a frame that is no message":    func(c *client) { c.registered(); writeFrame(c.t, c.nc, []byte("nonsense")) },
		"an empty frame":                func(c *client) { c.registered(); writeFrame(c.t, c.nc, nil) },
		"a frame of 1 GB":               func(c *client) { c.registered().nc.Write([]byte{0x40, 0, 0, 0}) },
		"a large frame while unknown":   func(c *client) { writeFrame(c.t, c.nc, bytes.Repeat([]byte{'x'}, 1<<16)) },
		"deep nesting":                  func(c *client) { c.registered(); writeFrame(c.t, c.nc, bytes.Repeat([]byte{']'}, 1<<16)) },
	} {
		c := srv.dial(t, zeowire.Pickle)
		send(c)
		start := len(c.async)
		c.closed()
		if len(c.async) > start {
			t.Errorf("%s was answered with %v", name, c.async)
		}
	}
	c.must("ping")
}

func (c *client) registered() *client {
	c.t.Helper()
	c.must("register", text("1"), zeowire.Bool(false))
	return c
}

func TestBadHandshakesAreClosed(t *testing.T) {
	t.Parallel()
	srv := serve(t, zeoserver.Config{HandshakeTimeout: 50 * time.Millisecond})
	for name, send := range map[string]func(net.Conn){
		"another version": func(nc net.Conn) { writeFrame(t, nc, []byte("Z4")) },
		"no encoding":     func(nc net.Conn) { writeFrame(t, nc, []byte("X5")) },
		"empty":           func(nc net.Conn) { writeFrame(t, nc, nil) },
		"HTTP":            func(nc net.Conn) { nc.Write([]byte("GET / HTTP/1.1\r\n\r\n")) },
		"silence":         func(nc net.Conn) {},
		"half a frame":    func(nc net.Conn) { nc.Write([]byte{0, 0, 0, 2, 'Z'}) },
		"no registration": func(nc net.Conn) { writeFrame(t, nc, []byte("Z5")) },
	} {
		nc := rawDial(t, srv)
		send(nc)
		if _, err := io.ReadAll(nc); err != nil && !strings.Contains(err.Error(), "reset") {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestRegisteredClientsMayBeSilent(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		srv := serveOnPipes(t, zeoserver.Config{HandshakeTimeout: 3 * time.Second})
		c := srv.connect(t)
		c.nc.Write([]byte{0, 0, 0, 9, 'x'}) // a partial frame is harmless
		nc := rawDial(t, srv)
		io.ReadAll(nc) // waits for the handshake timeout of another connection
		if n := srv.Status()["1"].Connections; n != 1 {
			t.Errorf("%d connections", n)
		}
		other := srv.connect(t)
		other.commit(write{1, 0, "x"})
		if got, _ := c.invalidated(); got == 0 {
			t.Error("no invalidation")
		}
	})
}

func TestMessagesInPieces(t *testing.T) {
	t.Parallel()
	srv := serve(t, zeoserver.Config{})
	nc := rawDial(t, srv)
	var w zeowire.Writer
	w.Encoding = zeowire.Pickle
	w.Raw([]byte("Z5"))
	w.Message(zeowire.Call(zeowire.IntID(1), "register", text("1"), zeowire.Bool(false)))
	w.Message(zeowire.Call(zeowire.IntID(2), "ping"))
	for _, b := range w.Bytes() {
		nc.Write([]byte{b})
	}
	frames := zeowire.NewFrameReader(bufio.NewReader(nc), 0)
	for range 3 {
		if _, err := frames.Next(); err != nil {
			t.Fatal(err)
		}
	}
}

func TestTooManyConnections(t *testing.T) {
	t.Parallel()
	srv := serve(t, zeoserver.Config{MaxConnections: 2})
	a, b := srv.connect(t), srv.connect(t)
	c := srv.dial(t, zeowire.Pickle)
	if e := c.fails(zeowire.ClassStorage, "register", text("1"), zeowire.Bool(false)); !strings.Contains(e.Error(), "max-connections allows 2") {
		t.Errorf("the error does not name the connection limit: %v", e)
	}
	c.closed()
	srv.logged(t, "max-connections allows 2")
	b.nc.Close()
	srv.until(t, "one connection", func(st zeoserver.Status) bool { return st.Connections == 1 })
	a.must("ping")
}

// readOnly is a storage that refuses changes.
type readOnly struct{ *memstorage.Storage }

func (r readOnly) Begin(context.Context, storage.Meta) (storage.Txn, error) {
	return nil, &storage.ReadOnlyError{Storage: r.Name()}
}

// Probes connect and then reset or close, before or after the greeting.
func TestProbesAreNotWorthALogLine(t *testing.T) {
	t.Parallel()
	srv := serve(t, zeoserver.Config{})
	for i := range 20 {
		nc := rawDial(t, srv)
		if i%2 == 0 {
			nc.(*net.TCPConn).SetLinger(0)
		}
		if i%4 < 2 {
			nc.Write([]byte{0})
		}
		nc.Close()
	}
	srv.connect(t).must("ping")
	srv.Close()
	if log := srv.log.String(); log != "" {
		t.Errorf("log: %s", log)
	}
}

func TestLabelsCannotForgeLines(t *testing.T) {
	t.Parallel()
	srv := serve(t, zeoserver.Config{TempDir: "/none/none", StageMemoryBytes: 1})
	c := srv.connect(t)
	c.must("set_client_label", text("zope\nlevel=ERROR \x1b[2J\u009b1m é"))
	c.stage(1, write{1, 0, "x"})
	c.fails(zeowire.ClassStorage, "vote", number(1))
	if log := srv.log.String(); strings.Count(log, "\n") != 1 || strings.ContainsAny(log, "\x1b\u009b") || !strings.Contains(log, "é") {
		t.Errorf("log: %q", log)
	}
}

func TestUnknownStorageErrorListsTheKnownStorages(t *testing.T) {
	t.Parallel()
	srv := serve(t, zeoserver.Config{Storages: map[string]storage.Storage{"1": memstorage.New("a"), "temp": memstorage.New("b")}})
	c := srv.dial(t, zeowire.Pickle)
	e := c.fails(zeowire.ClassValueError, "register", text("tmp"), zeowire.Bool(false))
	if want := "unknown storage: tmp; this server has temp, 1"; !strings.Contains(e.Error(), want) {
		t.Errorf("the error does not list the known storages: %v", e)
	}
	srv.logged(t, "unknown storage: tmp")
}

// python2 is a storage whose records were written by Python 2.
type python2 struct{ *memstorage.Storage }

func (python2) Python2() bool { return true }

func TestADatabaseOfPython2IsServedIfThatIsAllowed(t *testing.T) {
	t.Parallel()
	for _, allow := range []bool{false, true} {
		old := memstorage.New("old")
		fill(t, old, 1, 10)
		cfg := serving(python2{old})
		cfg.AllowPython2 = allow
		srv := serve(t, cfg)
		srv.logged(t, "Python 2")
		c := srv.dial(t, zeowire.Pickle)
		if allow {
			c.must("register", text("1"), zeowire.Bool(false))
			continue
		}
		e := c.fails(zeowire.ClassStorage, "register", text("1"), zeowire.Bool(true))
		if !strings.Contains(e.Error(), "allow-python2-data") {
			t.Errorf("the error does not name allow-python2-data: %v", e)
		}
	}
}
