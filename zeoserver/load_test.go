package zeoserver_test

import (
	"context"
	"errors"
	"iter"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// startingStorage answers loads asynchronously, and buffers them until SendLoads.
type startingStorage struct {
	*stallStorage
	started sync.WaitGroup
	mu      sync.Mutex // guards the fields below
	held    []func()
	sent    []int // the size of each batch
}

var _ storage.LoadStarter = (*startingStorage)(nil)

// Objects whose load is never answered, cannot be started, or fails.
const (
	never   storage.OID = 1000
	refused storage.OID = 1001
	broken  storage.OID = 1002
)

var errBroken = errors.New("broken")

func (s *startingStorage) StartLoad(oid storage.OID, before storage.TID, to storage.LoadAnswer) (storage.LoadSender, bool) {
	switch oid {
	case refused:
		return nil, false
	case never:
		return nil, true
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.held = append(s.held, func() {
		rev, err := s.LoadBefore(context.Background(), oid, before)
		if oid == broken {
			err = errBroken
		}
		to.Loaded(rev, err)
		to.Flush()
	})
	return s, true
}

func (s *startingStorage) SendLoads() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.held) > 0 {
		s.sent = append(s.sent, len(s.held))
	}
	for _, load := range s.held {
		s.started.Go(load)
	}
	s.held = nil
}

// The loads of one client packet are sent as a batch. The batch is sent early before anything that
// may wait for it: another call, a synchronous load, or the last free slot.
func TestLoadsOfOnePacketAreSentAsABatch(t *testing.T) {
	t.Parallel()
	s := &startingStorage{stallStorage: newStall()}
	t.Cleanup(s.started.Wait)
	cfg := serving(s)
	cfg.MaxInFlight = 8
	srv := serve(t, cfg)
	srv.connect(t).commit(write{1, 0, "one"}, write{uint64(refused), 0, "refused"})
	last := storage.OID(0) // stands for the call lastTransaction
	for name, test := range map[string]struct {
		calls []storage.OID
		want  []int
	}{
		"a packet":               {[]storage.OID{1, 1, 1, 1, 1, 1}, []int{6}},
		"another call":           {[]storage.OID{1, 1, last, 1}, []int{2, 1}},
		"one that is waited for": {[]storage.OID{1, 1, refused, 1}, []int{2, 1}},
		"more than slots":        {[]storage.OID{1, 1, 1, 1, 1, 1, 1, 1, 1}, []int{8, 1}},
	} {
		c := srv.connect(t) // a slot of the last connection may be freed only after its reply
		s.mu.Lock()
		s.sent = nil
		s.mu.Unlock()
		for _, o := range test.calls {
			if o == last {
				c.send("lastTransaction")
			} else {
				c.send("loadBefore", oid(uint64(o)), tid(storage.MaxTID))
			}
		}
		c.flush()
		for range test.calls {
			if m := c.message(); !m.IsReply() {
				t.Fatalf("%s: got %v", name, m)
			}
		}
		s.mu.Lock()
		if diff := cmp.Diff(s.sent, test.want); diff != "" {
			t.Errorf("%s: left together (-), want (+):\n%s", name, diff)
		}
		s.mu.Unlock()
	}
}

// A disconnected client must leave no unsent load, which the storage would take for an unresponsive
// server.
func TestDisconnectLeavesNoUnsentLoads(t *testing.T) {
	t.Parallel()
	s, srv := starting(t)
	c := srv.connect(t)
	c.send("loadBefore", oid(1), tid(storage.MaxTID))
	if err := c.w.Raw([]byte("no message")); err != nil { // ends the connection
		t.Fatal(err)
	}
	c.flush()
	c.closed()
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.held) > 0 || len(s.sent) != 1 {
		t.Errorf("%d loads are held back, those sent: %v", len(s.held), s.sent)
	}
}

// panickingSender is a storage with a bug.
type panickingSender struct{ *startingStorage }

func (s panickingSender) StartLoad(oid storage.OID, before storage.TID, to storage.LoadAnswer) (storage.LoadSender, bool) {
	_, begun := s.startingStorage.StartLoad(oid, before, to)
	return s, begun
}

func (s panickingSender) SendLoads() { panic("bug") }

func TestSendLoadsThatPanicsEndsOneConnection(t *testing.T) {
	t.Parallel()
	srv := serve(t, serving(panickingSender{&startingStorage{stallStorage: newStall()}}))
	c, other := srv.connect(t), srv.connect(t)
	c.send("loadBefore", oid(1), tid(storage.MaxTID))
	c.flush()
	c.closed()
	srv.until(t, "the report of the panic", func(zeoserver.Status) bool { return srv.hasPanicked() })
	other.must("lastTransaction")
	other.send("loadBefore", oid(1), tid(storage.MaxTID)) // is sent at the latest when the connection closes
	if err := other.w.Raw([]byte("no message")); err != nil {
		t.Fatal(err)
	}
	other.flush()
	other.closed()
	srv.connect(t).must("lastTransaction")
}

// withSyncAndAsyncLoads runs a test with a synchronous and with an asynchronous storage.
func withSyncAndAsyncLoads(t *testing.T, test func(t *testing.T, s *stallStorage, srv *server)) {
	t.Run("waiting", func(t *testing.T) {
		t.Parallel()
		s := newStall()
		test(t, s, serve(t, serving(s)))
	})
	t.Run("started", func(t *testing.T) {
		t.Parallel()
		s, srv := starting(t)
		test(t, s.stallStorage, srv)
	})
}

func starting(t *testing.T) (*startingStorage, *server) {
	t.Helper()
	s := &startingStorage{stallStorage: newStall()}
	t.Cleanup(s.started.Wait) // runs after the server has stopped and the gates have opened
	return s, serve(t, serving(s))
}

func TestStartedLoadsReturnRevisionsAndErrors(t *testing.T) {
	t.Parallel()
	_, srv := starting(t)
	c := srv.connect(t)
	first := c.commit(write{1, 0, "one"}, write{uint64(refused), 0, "refused"})
	second := c.commit(write{1, first, "two"})
	for _, want := range []struct {
		oid         uint64
		before      storage.TID
		data        string
		serial, end storage.TID
	}{
		{1, second, "one", first, second}, {1, storage.MaxTID, "two", second, 0}, {uint64(refused), storage.MaxTID, "refused", first, 0},
	} {
		if data, serial, end := c.load(want.oid, want.before); data != want.data || serial != want.serial || end != want.end {
			t.Errorf("%d before %v is %q of %v until %v, want %+v", want.oid, want.before, data, serial, end, want)
		}
	}
	if v, e := c.call("loadBefore", oid(1), tid(first)); e != nil || !v.IsNone() {
		t.Errorf("before the first revision there is %v, %v", v, e)
	}
	if _, e := c.call("loadBefore", oid(2), tid(storage.MaxTID)); e == nil || e.Class != zeowire.ClassPOSKey {
		t.Errorf("an object that is not there: %v", e)
	}
	if _, e := c.call("loadBefore", oid(uint64(broken)), tid(storage.MaxTID)); e == nil {
		t.Error("a load that failed has no error")
	}
}

// Unanswered loads occupy their slots but block nothing else, including shutdown.
func TestUnansweredStartedLoadsBlockNothingElse(t *testing.T) {
	t.Parallel()
	_, srv := starting(t)
	c := srv.connect(t)
	for range 10 {
		c.begin("loadBefore", oid(uint64(never)), tid(storage.MaxTID))
	}
	first := c.commit(write{1, 0, "one"})
	if data, serial, _ := c.load(1, storage.MaxTID); data != "one" || serial != first {
		t.Errorf("got %q of %v", data, serial)
	}
}

// BenchmarkStartedLoads compares synchronous and asynchronous loads, with one request in flight.
func BenchmarkStartedLoads(b *testing.B) {
	for _, way := range []string{"waiting", "started"} {
		b.Run(way, func(b *testing.B) {
			var s storage.Storage = newStall()
			if way == "started" {
				s = &startingStorage{stallStorage: newStall()}
			}
			srv := serve(b, zeoserver.Config{Storages: map[string]storage.Storage{"1": s}})
			c := srv.connect(b)
			c.commit(write{1, 0, "one"})
			b.ReportAllocs()
			for b.Loop() {
				c.load(1, storage.MaxTID)
			}
		})
	}
}

// slowReads also runs the loaded hook in histories and record iterations.
type slowReads struct{ *stallStorage }

func (s slowReads) stall(oid storage.OID) {
	if f := s.loaded.Load(); f != nil {
		(*f)(oid)
	}
}

func (s slowReads) History(ctx context.Context, oid storage.OID, limit int) ([]storage.TxnInfo, error) {
	defer s.stall(oid)
	return s.Storage.History(ctx, oid, limit)
}

func (s slowReads) CurrentRecords(ctx context.Context, from storage.OID) iter.Seq2[storage.Record, error] {
	return func(yield func(storage.Record, error) bool) {
		for rec, err := range s.Storage.CurrentRecords(ctx, from) {
			if s.stall(rec.OID); !yield(rec, err) {
				return
			}
		}
	}
}

// TestRepliesAreNotOlderThanInvalidations commits after the storage has answered a call and
// before the reply is sent.
func TestRepliesAreNotOlderThanInvalidations(t *testing.T) {
	t.Parallel()
	whole := func(v zeowire.Value) zeowire.Value { return v }
	newest := func(v zeowire.Value) zeowire.Value {
		items, _ := v.Items()
		v, _ = items[0].Get("tid")
		return v
	}
	record := func(v zeowire.Value) zeowire.Value {
		items, _ := v.Items()
		return items[1]
	}
	for _, c := range []struct {
		name, method string
		exists       bool
		commits      int // one during each read
		serial       func(reply zeowire.Value) zeowire.Value
	}{
		{"getTid", "getTid", true, 1, whole},
		{"getTid of a new object", "getTid", false, 1, whole},
		{"getTid of an object that changes during every retry", "getTid", true, 17, whole},
		{"history", "history", true, 1, newest},
		{"history of a new object", "history", false, 1, newest},
		{"record_iternext", "record_iternext", true, 1, record},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			s := slowReads{newStall()}
			srv := serve(t, serving(s))
			writer, reader := srv.connect(t), srv.connect(t)
			var last storage.TID
			if c.exists {
				last = writer.commit(write{1, 0, "first"})
				reader.invalidated()
			}
			arm := func() *gate {
				g := newGate(t)
				hold := func(storage.OID) { g.pass() }
				s.loaded.Store(&hold)
				return g
			}
			g := arm()
			id := reader.begin(c.method, oid(1))
			for i := range c.commits {
				select {
				case <-g.arrived:
				case <-time.After(eventTimeout):
					t.Fatalf("there was no read number %d", i+1)
				}
				last = writer.commit(write{1, last, "next"})
				reader.invalidated()
				held := g
				if i+1 < c.commits {
					g = arm()
				}
				held.release()
			}
			reply, e := reader.wait(id)
			if e != nil {
				t.Fatalf("after the invalidation of %v: %v", last, e)
			}
			if got, _ := c.serial(reply).TID(); got != last {
				t.Errorf("the reply has tid %v after the invalidation of %v", got, last)
			}
		})
	}
}
