package zeoserver_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/zeo/readahead"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// linked returns a record that references the given objects.
func linked(version string, refs ...uint64) string {
	record := "\x80\x03capp\nNode\n.\x80\x03(C" + string(rune(len(version))) + version
	for _, ref := range refs {
		record += "C\x08" + string(readahead.AppendOID(nil, storage.OID(ref))) + "Q"
	}
	return record + "t."
}

// commitParentAndChildren commits object 100, which references 200 and 300.
func commitParentAndChildren(c *client) storage.TID {
	return c.commit(write{100, 0, linked("a", 200, 300)}, write{200, 0, linked("b")}, write{300, 0, linked("c")})
}

// serveOne serves s. By default the clock stands still, so that a busy machine omits no extras.
func serveOne(t *testing.T, s storage.Storage, cfg zeoserver.Config) *server {
	cfg.Storages = map[string]storage.Storage{"1": s}
	if now := time.Now(); cfg.Clock == nil {
		cfg.Clock = func() time.Time { return now }
	}
	return serve(t, cfg)
}

func (c *client) token() zeowire.Value {
	c.t.Helper()
	offer, _ := c.must("get_info").Get("raidstorage.read_ahead")
	items, _ := offer.Items()
	if len(items) != 2 || !items[0].Equal(number(1)) {
		c.t.Fatalf("the offer is %v", offer)
	}
	return items[1].Clone()
}

func (s *server) sideChannel(t *testing.T, main *client, enc zeowire.Encoding) *client {
	t.Helper()
	side := s.dial(t, enc)
	side.must("attach_loads", main.token())
	return side
}

func (c *client) beginAhead(o uint64, before zeowire.Value) zeowire.ID {
	return c.begin("load_ahead", oid(o), before, number(0), data(""), number(1<<20))
}

// expectAhead checks the reply to load_ahead. want lists "OID:SERIAL-NEXT" for each object,
// with oid 0 for the requested one.
func (c *client) expectAhead(id zeowire.ID, asOf storage.TID, want ...string) {
	c.t.Helper()
	v, failure := c.wait(id)
	if failure != nil {
		c.t.Fatal(failure)
	}
	var got []string
	if items, ok := v.Items(); ok {
		if tid, _ := items[3].TID(); tid != asOf {
			c.t.Errorf("the reply is as of %v, want %v", tid, asOf)
		}
		pairs, _ := items[4].Pairs()
		pairs = append([]zeowire.Value{oid(0), zeowire.Tuple(items[:3]...)}, pairs...)
		for i := 0; i < len(pairs); i += 2 {
			o, _ := pairs[i].OID()
			_, serial, next := revision(c.t, pairs[i+1])
			got = append(got, span(o, serial, next))
		}
	}
	if fmt.Sprint(got) != fmt.Sprint(want) {
		c.t.Fatalf("load_ahead returned %v, want %v", got, want)
	}
}

func span(o storage.OID, serial, next storage.TID) string {
	return fmt.Sprintf("%d:%v-%v", uint64(o), serial, next)
}

func TestSideChannelLoadsAhead(t *testing.T) {
	for _, enc := range []zeowire.Encoding{zeowire.Pickle, zeowire.Msgpack} {
		s := serveOne(t, memstorage.New("m"), zeoserver.Config{})
		main := s.connect(t)
		t1 := commitParentAndChildren(main)
		side := s.sideChannel(t, main, enc)
		t2 := s.connect(t).commit(write{200, t1, linked("b2")}, write{400, 0, linked("d", 300)})
		side.expectAhead(side.beginAhead(100, tid(t1+1)), t2, span(0, t1, 0), span(200, t1, t2), span(300, t1, 0))

		// Nothing is sent twice, on any channel, until the client reports what it has.
		main.expectAhead(main.beginAhead(400, zeowire.None()), t2, span(0, t2, 0))
		side.must("set_held", oid(300))
		side.expectAhead(side.beginAhead(100, zeowire.None()), t2, span(0, t1, 0), span(400, t2, 0), span(200, t2, 0))

		side.expectAhead(side.beginAhead(100, tid(t2+2)), 0) // beyond the last publication
		side.expectAhead(side.beginAhead(100, tid(t1)), 0)   // created later
		side.expectAhead(side.beginAhead(999, tid(t2)), 0)
		if len(side.async) > 0 {
			t.Errorf("the side channel received %v", side.async)
		}
		if st := s.Status()["1"]; st.Connections != 2 || len(s.Clients()) != 2 || st.ReadAhead.Sent != 4 {
			t.Errorf("%d clients are listed; the status is %+v", len(s.Clients()), st)
		}
	}
}

// TestCommitDuringLoadAhead commits after an extra object was read and before the reply is queued.
//
// Without rule R4: An extra object is read, T changes it, and the reply follows T's invalidation.
// The client never requested the object, and caches it as current.
func TestCommitDuringLoadAhead(t *testing.T) {
	for _, onMain := range []bool{false, true} {
		stall := newStall()
		s := serveOne(t, stall, zeoserver.Config{})
		main, other := s.connect(t), s.connect(t)
		t1 := commitParentAndChildren(other)
		c := main
		if !onMain {
			c = s.sideChannel(t, main, zeowire.Pickle)
		}
		g := newGate(t)
		hook := func(o storage.OID) {
			if o == 300 {
				g.pass()
			}
		}
		stall.loaded.Store(&hook)
		id := c.beginAhead(100, tid(t1+1))
		<-g.arrived
		t2 := other.commit(write{200, t1, linked("b2")})
		g.release()
		if onMain { // the invalidation precedes the reply
			c.expectAhead(id, t2, span(0, t1, 0), span(200, t1, t2), span(300, t1, 0))
		} else {
			c.expectAhead(id, t1, span(0, t1, 0), span(200, t1, 0), span(300, t1, 0))
		}
	}
}

func TestLoadAheadHidesUnpublishedCommit(t *testing.T) {
	stall := newStall()
	s := serveOne(t, stall, zeoserver.Config{})
	main := s.connect(t)
	t1 := commitParentAndChildren(main)
	side := s.sideChannel(t, main, zeowire.Pickle)
	g := newGate(t)
	hook := func(storage.TID) { g.pass() }
	stall.finished.Store(&hook)
	main.stage(1, write{100, t1, linked("a2")}, write{200, t1, linked("b2")})
	main.must("vote", number(1))
	main.begin("tpc_finish", number(1))
	<-g.arrived
	side.expectAhead(side.beginAhead(100, zeowire.None()), t1, span(0, t1, 0), span(200, t1, 0), span(300, t1, 0))
}

// optionalFault fails the optional loads of object 200.
type optionalFault struct{ storage.Storage }

func (s optionalFault) LoadBefore(ctx context.Context, o storage.OID, before storage.TID) (storage.Revision, error) {
	if o == 200 && loadhint.IsOptional(ctx) {
		return storage.Revision{}, errors.New("disk error")
	}
	return s.Storage.LoadBefore(ctx, o, before)
}

func TestLoadAheadOmitsExtras(t *testing.T) {
	s := serveOne(t, optionalFault{memstorage.New("m")}, zeoserver.Config{})
	c := s.connect(t)
	t1 := commitParentAndChildren(c)
	c.expectAhead(c.begin("load_ahead", oid(100), tid(t1+1), number(0), data(""), number(0)), t1, span(0, t1, 0))
	c.expectAhead(c.beginAhead(100, tid(t1+1)), t1, span(0, t1, 0), span(300, t1, 0))

	s = serveOne(t, memstorage.New("m"), zeoserver.Config{DisableReadAhead: true})
	c = s.connect(t)
	t1 = commitParentAndChildren(c)
	side := s.sideChannel(t, c, zeowire.Pickle)
	side.must("set_held", data(""))
	side.expectAhead(side.beginAhead(100, tid(t1+1)), t1, span(0, t1, 0))
}

// A caching proxy sends every miss on its main connection. A goroutine for each adds half to the server's work.
func TestLoadAheadRunsInTheReader(t *testing.T) {
	stall := newStall()
	c := serveOne(t, stall, zeoserver.Config{}).connect(t)
	t1 := commitParentAndChildren(c)
	var inReader atomic.Bool
	hook := func(storage.OID) {
		if bytes.Contains(debug.Stack(), []byte("readCalls")) {
			inReader.Store(true)
		}
	}
	stall.loaded.Store(&hook)
	for range 20 { // after a pause of the reader, a few loads run concurrently
		c.must("load_ahead", oid(100), tid(t1+1), number(0), data(""), number(0))
	}
	if !inReader.Load() {
		t.Error("each load ran in a goroutine of its own")
	}
}

func TestStalledLoadAheadDelaysNoOtherCall(t *testing.T) {
	stall := newStall()
	c := serveOne(t, stall, zeoserver.Config{}).connect(t)
	t1 := commitParentAndChildren(c)
	g := newGate(t)
	hook := func(o storage.OID) {
		if o == 300 {
			g.pass()
		}
	}
	stall.loaded.Store(&hook)
	id := c.beginAhead(100, tid(t1+1))
	<-g.arrived
	c.must("ping")
	g.release()
	c.expectAhead(id, t1, span(0, t1, 0), span(200, t1, 0), span(300, t1, 0))
}

func TestSlowOptionalLoadEndsTheReply(t *testing.T) {
	var seconds atomic.Int64
	stall := newStall()
	s := serveOne(t, stall, zeoserver.Config{Clock: func() time.Time { return time.Unix(seconds.Load(), 0) }})
	c := s.connect(t)
	t1 := commitParentAndChildren(c)
	hook := func(storage.OID) { seconds.Add(1) }
	stall.loaded.Store(&hook)
	c.expectAhead(c.beginAhead(100, tid(t1+1)), t1, span(0, t1, 0), span(200, t1, 0))
}

func TestMissBringsTheObjectsThatOthersHaveChanged(t *testing.T) {
	s := serveOne(t, memstorage.New("m"), zeoserver.Config{})
	main, other := s.connect(t), s.connect(t)
	t1 := other.commit(write{1, 0, linked("a")}, write{2, 0, linked("b")}, write{3, 0, linked("c")}, write{4, 0, linked("d")})
	side := s.sideChannel(t, main, zeowire.Pickle)
	side.must("set_held", data(string(readahead.AppendOID(readahead.AppendOID(nil, 1), 2))))
	t2 := other.commit(write{1, t1, linked("a2")}, write{5, 0, linked("never loaded")})
	t3 := main.commit(write{2, t1, linked("its own")})
	side.expectAhead(side.beginAhead(3, tid(t2)), t3, span(0, t1, 0)) // the snapshot precedes the change
	side.expectAhead(side.beginAhead(4, tid(t3+1)), t3, span(0, t1, 0), span(1, t2, 0))
}

func TestImportSendsNoRecordsToAnIdleClient(t *testing.T) {
	s := serveOne(t, memstorage.New("m"), zeoserver.Config{})
	idle, importer := s.connect(t), s.connect(t)
	last := commitParentAndChildren(idle)
	idle.expectAhead(idle.beginAhead(100, zeowire.None()), last, span(0, last, 0), span(200, last, 0), span(300, last, 0))
	for i := range uint64(20) {
		last = importer.commit(write{100, last, linked("imported", 1000+i)}, write{1000 + i, 0, linked("imported")})
	}
	idle.must("ping")
	if got := fmt.Sprint(idle.async); strings.Contains(got, "imported") || s.Status()["1"].ReadAhead.Sent != 2 {
		t.Errorf("the idle client received %s; the status is %+v", got, s.Status()["1"].ReadAhead)
	}
}

func TestSideChannelOfHistoricalView(t *testing.T) {
	later := time.Now().Add(time.Hour)
	s := serveOne(t, memstorage.New("m"), zeoserver.Config{Clock: func() time.Time { return later }})
	c := s.connect(t)
	t1 := commitParentAndChildren(c)
	t2 := c.commit(write{200, t1, linked("b2")})
	view := s.dial(t, zeowire.Pickle)
	view.must("register", text("1@"+t1.String()), zeowire.Bool(true))
	side := s.sideChannel(t, view, zeowire.Pickle)
	side.expectAhead(side.beginAhead(200, tid(t2+1)), 0)
	side.expectAhead(side.beginAhead(100, zeowire.None()), t1, span(0, t1, 0), span(200, t1, 0), span(300, t1, 0))
}

// Without rule R5: A load balancer or a failover sends a side channel to a restored server, where
// the same tid names other data.
func TestSideChannelLifetime(t *testing.T) {
	s := serveOne(t, memstorage.New("m"), zeoserver.Config{})
	main := s.connect(t)
	token := main.token()
	refused := func(token zeowire.Value) {
		t.Helper()
		c := s.dial(t, zeowire.Pickle)
		c.fails(zeowire.ClassStorage, "attach_loads", token)
		c.closed()
	}
	refused(zeowire.Bytes(make([]byte, 16)))
	refused(data(""))
	for _, method := range []string{"tpc_begin", "get_info", "loadBefore", "register", "attach_loads"} {
		side := s.sideChannel(t, main, zeowire.Pickle)
		side.begin(method, token)
		side.closed()
	}
	side := s.sideChannel(t, main, zeowire.Pickle)
	side.must("ping")
	main.nc.Close()
	side.closed()
	refused(token)
}

func TestSideChannelLimits(t *testing.T) {
	for maxConnections, want := range map[int]int{0: 64, 8: 5} {
		s := serveOne(t, memstorage.New("m"), zeoserver.Config{MaxConnections: maxConnections})
		main := s.connect(t)
		for range want {
			s.sideChannel(t, main, zeowire.Pickle)
		}
		e := s.dial(t, zeowire.Pickle).fails(zeowire.ClassStorage, "attach_loads", main.token())
		if !strings.Contains(e.Error(), "too many connections") {
			t.Errorf("the refusal is %v", e)
		}
		s.connect(t)
	}
}

func TestLoadAheadRejectsMalformedArguments(t *testing.T) {
	s := serveOne(t, memstorage.New("m"), zeoserver.Config{})
	main := s.connect(t)
	t1 := commitParentAndChildren(main)
	side := s.sideChannel(t, main, zeowire.Pickle)
	for i := range 5 {
		for _, bad := range []zeowire.Value{data("odd"), zeowire.List(), zeowire.Float(1)} {
			args := []zeowire.Value{oid(100), tid(t1 + 1), number(0), data(""), number(1)}
			args[i] = bad
			side.fails(zeowire.ClassTypeError, "load_ahead", args...)
		}
	}
	side.fails(zeowire.ClassTypeError, "load_ahead", oid(100))
	side.fails(zeowire.ClassTypeError, "set_held", data("odd"))
	long := zeowire.Bytes(bytes.Repeat([]byte{0xff}, 1<<20))
	side.must("set_held", long)
	side.expectAhead(side.begin("load_ahead", oid(100), tid(t1+1), number(-1<<63), long, number(-1)), t1, span(0, t1, 0))
}

// A standby waits for the next leader, and its clients must not take it for hung.
func TestAliveIsAnsweredWithoutALeader(t *testing.T) {
	var l leadershipCheck
	s := serveOne(t, memstorage.New("m"), zeoserver.Config{Fresh: l.fresh})
	main := s.connect(t)
	side := s.sideChannel(t, main, zeowire.Pickle)
	l.set(nil, make(chan struct{}))
	main.begin("ping")
	l.waits(t, s, 1)
	main.must("alive")
	side.must("alive")
}
