package zeoclient

import (
	"context"
	"errors"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

func TestCallsFailFastWhileDisconnected(t *testing.T) {
	t.Parallel()
	f := startFake(t)
	s := connectTo(t, f, nil)
	txn, err := s.Begin(bounded(t), storage.Meta{})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := txn.Vote(bounded(t)); err != nil {
		t.Fatal(err)
	}
	f.stop()
	until(t, "the loss of the connection", func() bool {
		_, err := s.LastTID(bounded(t))
		if err == nil {
			return false
		}
		wantError[*DisconnectedError](t, "LastTID", err)
		return true
	})
	// Nothing of the transaction is left, and its lock is free.
	if _, err := txn.Finish(bounded(t)); storage.Classify(err) != storage.ClassFailure {
		t.Errorf("Finish returned %v", err)
	}
	other, err := s.Begin(bounded(t), storage.Meta{})
	if err != nil {
		t.Fatal(err)
	}
	_, err = other.Vote(bounded(t))
	wantError[*DisconnectedError](t, "Vote", err)
	f.listen(t)
	until(t, "reconnection", func() bool { return workload(bounded(t), s) == nil })
}

func TestServerThatReturnsWithAnOlderTIDIsRefused(t *testing.T) {
	t.Parallel()
	f := startFake(t)
	f.log = []fakeTxn{{tid: 10}, {tid: 20}}
	s := connectTo(t, f, nil)
	f.stop()
	f.mu.Lock()
	f.log = f.log[:1]
	f.mu.Unlock()
	f.listen(t)
	until(t, "the refusal", func() bool {
		_, err := s.LastTID(bounded(t))
		previous, ok := errors.AsType[*BehindError](err)
		if ok && (previous.Last != 10 || previous.Seen != 20) {
			t.Errorf("got %v", previous)
		}
		return ok
	})
	f.mu.Lock()
	f.log = append(f.log, fakeTxn{tid: 20})
	f.mu.Unlock()
	until(t, "reconnection", func() bool {
		last, err := s.LastTID(bounded(t))
		return err == nil && last == 20
	})
}

func TestReadOnlyFallback(t *testing.T) {
	t.Parallel()
	readOnly, writable := startFake(t), startFake(t)
	readOnly.readOnly = true
	writable.stop()
	_, err := Open(bounded(t), Options{Addresses: []string{readOnly.address}})
	wantError[*storage.ReadOnlyError](t, "Open", err)
	s := connectTo(t, readOnly, func(o *Options) {
		o.Addresses = append(o.Addresses, writable.address)
		o.ReadOnlyFallback, o.writableRetry = true, 5*time.Millisecond
	})
	if !s.ReadOnly() {
		t.Error("the storage is not read-only")
	}
	_, err = s.Begin(bounded(t), storage.Meta{})
	wantError[*storage.ReadOnlyError](t, "Begin", err)
	_, err = s.NewOIDs(bounded(t), 1)
	wantError[*storage.ReadOnlyError](t, "NewOIDs", err)
	writable.listen(t)
	until(t, "the change to the writable server", func() bool { return !s.ReadOnly() })
	until(t, "a commit", func() bool { return workload(bounded(t), s) == nil })
}

// A server that comes up during an attempt to connect must not be taken for a read-only one.
func TestNoReadOnlyFallbackAfterAnotherError(t *testing.T) {
	t.Parallel()
	var dialed atomic.Bool
	notUp := errors.New("not up yet")
	dial := func(ctx context.Context, network, address string) (net.Conn, error) {
		if !dialed.Swap(true) {
			return nil, notUp
		}
		return new(net.Dialer).DialContext(ctx, network, address)
	}
	s, err := Open(bounded(t), Options{Addresses: []string{startFake(t).address}, ReadOnlyFallback: true, Dial: dial})
	if err == nil {
		defer s.Close()
		t.Errorf("Open succeeded; read-only: %v", s.ReadOnly())
	} else if !errors.Is(err, notUp) {
		t.Errorf("Open returned %v, want %v", err, notUp)
	}
}

func TestNotificationsAcrossConnections(t *testing.T) {
	t.Parallel()
	f := startFake(t)
	s := connectTo(t, f, nil)
	reported := make(chan storage.Invalidation, 100)
	cancel := s.Subscribe(func(inv storage.Invalidation) { reported <- inv })
	defer cancel()
	data := []byte("x")
	f.commit(10, fakeRecord{1, data}, fakeRecord{2, data}, fakeRecord{1, data})
	f.commit(20, fakeRecord{3, nil}) // the server does not list deleted objects
	f.stop()
	f.mu.Lock()
	f.log = append(f.log, fakeTxn{30, []fakeRecord{{4, data}, {5, nil}}}, fakeTxn{40, []fakeRecord{{6, data}}})
	f.mu.Unlock()
	f.listen(t)
	until(t, "reconnection", func() bool { last, err := s.LastTID(bounded(t)); return err == nil && last == 40 })
	f.commit(50, fakeRecord{7, data})
	want := []storage.Invalidation{
		{TID: 10, OIDs: []storage.OID{1, 2}}, {TID: 20, OIDs: []storage.OID{3}}, {TID: 30, OIDs: []storage.OID{4, 5}},
		{TID: 40, OIDs: []storage.OID{6}}, {TID: 50, OIDs: []storage.OID{7}},
	}
	var got []storage.Invalidation
	for range want {
		select {
		case inv := <-reported:
			got = append(got, inv)
		case <-bounded(t).Done():
			t.Fatalf("timed out after receiving only the invalidations %v", got)
		}
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("wrong invalidations (-want +got):\n%s", diff)
	}
}

func TestNewOIDsAfterARestart(t *testing.T) {
	t.Parallel()
	f := startFake(t)
	s := connectTo(t, f, nil)
	first, err := s.NewOIDs(bounded(t), 250)
	if err != nil {
		t.Fatal(err)
	}
	if n := f.count(zeowire.NewOIDs); n != 3 {
		t.Errorf("asked %d times for 250 oids", n)
	}
	f.stop()
	f.mu.Lock()
	f.nextOID = 0 // none of the allocated oids was stored
	f.mu.Unlock()
	f.listen(t)
	var second []storage.OID
	until(t, "reconnection", func() bool {
		second, err = s.NewOIDs(bounded(t), 100)
		return err == nil
	})
	if all := append(first, second...); !slices.IsSorted(all) || len(slices.Compact(all)) != 350 {
		t.Errorf("oids came twice: %v", all)
	}
}

func TestCancelledVoteFreesTheLock(t *testing.T) {
	t.Parallel()
	f := startFake(t)
	s := connectTo(t, f, nil)
	aborted := make(chan int64, 1)
	voting := make(chan struct{}, 1)
	var waiting int64
	f.setHook(func(c *fakeConn, m zeowire.Message) bool {
		args, _ := m.Args.Items()
		switch m.Name {
		case zeowire.Vote: // another client holds the lock
			waiting, _ = args[0].Int()
			voting <- struct{}{}
			return true
		case zeowire.TPCAbort:
			id, _ := args[0].Int()
			aborted <- id
		}
		return false
	})
	txn, err := s.Begin(bounded(t), storage.Meta{})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(bounded(t))
	go func() { <-voting; cancel() }()
	if _, err := txn.Vote(ctx); !errors.Is(err, context.Canceled) {
		t.Fatalf("Vote returned %v", err)
	}
	if id := <-aborted; id != waiting {
		t.Errorf("transaction %d was aborted, want %d", id, waiting)
	}
	f.setHook(nil)
	if err := workload(bounded(t), s); err != nil {
		t.Error(err)
	}
}

func TestPackWaitsAsLongAsPingsAreAnswered(t *testing.T) {
	t.Parallel()
	inBubble(t, fastLine, func(o *Options) { o.CallTimeout = 2 * time.Second }, func(t *testing.T, f *fake, s *Storage) {
		pings := 0
		var pack zeowire.Message
		f.setHook(func(c *fakeConn, m zeowire.Message) bool {
			switch m.Name {
			case zeowire.Pack:
				pack = m
				return true
			case zeowire.Ping:
				if pings++; pings == 3 {
					c.reply(pack, zeowire.None())
				}
			}
			return false
		})
		if err := s.Pack(bounded(t), storage.PackOptions{Through: 1, GC: true}); err != nil {
			t.Errorf("Pack: %v", err)
		}
		f.setHook(func(_ *fakeConn, m zeowire.Message) bool { return m.Name == zeowire.Pack || m.Name == zeowire.Ping })
		err := s.Pack(bounded(t), storage.PackOptions{Through: 1, GC: true})
		if got := wantError[*TimeoutError](t, "Pack", err); got.Call != zeowire.Ping {
			t.Errorf("the error is %v", got)
		}
		for _, opts := range []storage.PackOptions{{}, {GC: true, Decided: true}} {
			if err := s.Pack(bounded(t), opts); !errors.Is(err, errors.ErrUnsupported) {
				t.Errorf("Pack with %+v returned %v", opts, err)
			}
		}
	})
}

func TestPackTimeIsFoundForTheUnixEpoch(t *testing.T) {
	t.Parallel()
	through := storage.TIDFromTime(time.Unix(0, 0))
	if got := stamp(packTime(through)); got != through+1 {
		t.Errorf("a pack through %v stops at %v", through, got)
	}
}

func TestPackTimeIsNotBeforeTheTID(t *testing.T) {
	t.Parallel()
	for n := range 1000 {
		through := storage.TIDFromTime(time.Date(1995, 1, 31, 23, 59, 59, 999_000_000, time.UTC).Add(time.Duration(n)*9_876_543_210_987)) + storage.TID(n)
		if got := stamp(packTime(through)); got < through || got > through+64 {
			t.Errorf("the pack time of %v comes to %v", through, got)
		}
	}
}

// A mirror checks its backends only every few seconds. Until then, a server that was restarted on
// another file must not be read.
func TestAnotherDatabaseBehindTheAddressIsNotRead(t *testing.T) {
	t.Parallel()
	f := startFake(t)
	f.log = []fakeTxn{{10, []fakeRecord{{1, []byte("right")}}}, {20, []fakeRecord{{2, []byte("right")}}}}
	s := connectTo(t, f, nil)
	if err := s.Check(bounded(t)); err != nil {
		t.Fatal(err)
	}
	f.stop()
	f.mu.Lock()
	f.log = []fakeTxn{{15, []fakeRecord{{1, []byte("wrong")}}}, {25, []fakeRecord{{2, []byte("wrong")}}}}
	f.mu.Unlock()
	f.listen(t)
	until(t, "some attempts to connect", func() bool {
		if r, err := s.LoadBefore(bounded(t), 1, storage.MaxTID); err == nil {
			t.Fatalf("%q is read", r.Data)
		}
		return f.count(zeowire.Register) > 4
	})
	f.mu.Lock()
	f.log = []fakeTxn{{10, []fakeRecord{{1, []byte("right")}}}, {20, []fakeRecord{{2, []byte("right")}}}, {30, nil}}
	f.mu.Unlock()
	until(t, "reconnection", func() bool {
		r, err := s.LoadBefore(bounded(t), 1, storage.MaxTID)
		return err == nil && string(r.Data) == "right"
	})
}

// Reconnection uses backoff.
func TestReconnectionBacksOff(t *testing.T) {
	t.Parallel()
	inBubble(t, func(nc net.Conn) net.Conn { return nc }, nil, func(t *testing.T, f *fake, s *Storage) {
		f.setHook(func(c *fakeConn, m zeowire.Message) bool {
			if m.Name == zeowire.GetInfo {
				c.handle(m)
				_ = c.nc.Close()
				return true
			}
			return f.count(zeowire.Register) > 1000
		})
		f.cut()
		time.Sleep(time.Minute)
		if n := f.count(zeowire.Register); n > 20 {
			t.Errorf("%d connections in a minute", n)
		}
		f.setHook(nil)
	})
}

// Check reports a disconnect even after a reconnection, because the server may have been emptied in
// between.
func TestCheckReportsALostConnection(t *testing.T) {
	t.Parallel()
	f := startFake(t)
	s := connectTo(t, f, nil)
	if err := s.Check(bounded(t)); err != nil {
		t.Fatalf("a server that is well: %v", err)
	}
	f.cut()
	until(t, "a new connection", func() bool { return workload(bounded(t), s) == nil })
	wantError[*DisconnectedError](t, "check after a reconnection", s.Check(bounded(t)))
}

// The server accepts the connection, but does not respond.
func TestCheckOfASilentServer(t *testing.T) {
	t.Parallel()
	f := startFake(t)
	s := connectTo(t, f, func(o *Options) { o.heartbeatTimeout = 50 * time.Millisecond })
	f.setHook(func(_ *fakeConn, m zeowire.Message) bool { return m.Name == zeowire.LastTransaction })
	wantError[*TimeoutError](t, "check of a silent server", s.Check(bounded(t)))
}

// Pending calls fail long before their own timeout. A responsive server keeps its connection.
func TestASilentServerLosesItsConnection(t *testing.T) {
	t.Parallel()
	inBubble(t, fastLine, func(o *Options) { o.CallTimeout, o.SilenceTimeout = time.Hour, 1500*time.Millisecond }, func(t *testing.T, f *fake, s *Storage) {
		var silent atomic.Bool
		pings := make(chan struct{}, 100)
		f.setHook(func(_ *fakeConn, m zeowire.Message) bool {
			if m.Name == zeowire.Ping {
				select {
				case pings <- struct{}{}:
				default:
				}
			}
			return silent.Load()
		})
		for range heartbeatsPerTimeout + 1 {
			<-pings
		}
		if err := s.Check(bounded(t)); err != nil {
			t.Errorf("a server that answers pings: %v", err)
		}
		silent.Store(true)
		_, err := s.LoadBefore(bounded(t), 1, storage.MaxTID)
		wantError[*TimeoutError](t, "a load", err)
	})
}

// A custom dial function chooses the connection's destination.
func TestDial(t *testing.T) {
	t.Parallel()
	f := startFake(t)
	s := connectTo(t, f, func(o *Options) {
		o.Addresses = []string{"elsewhere:1"}
		o.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
			if network != "tcp" || address != "elsewhere:1" {
				return nil, errors.New("another address: " + network + " " + address)
			}
			return (&net.Dialer{}).DialContext(ctx, "unix", f.address)
		}
	})
	if err := s.Check(bounded(t)); err != nil {
		t.Error(err)
	}
}

// An operator who raises the commit timeout expects disk stalls, so Check must wait as long.
func TestCheckWaitsAsLongAsOtherCalls(t *testing.T) {
	t.Parallel()
	patient := func(o *Options) { o.CallTimeout = 2 * time.Minute }
	inBubble(t, func(nc net.Conn) net.Conn { return nc }, patient, func(t *testing.T, f *fake, s *Storage) {
		f.setHook(func(_ *fakeConn, m zeowire.Message) bool {
			if m.Name == zeowire.LastTransaction {
				time.Sleep(15 * time.Second)
			}
			return false
		})
		for within, lives := range map[time.Duration]bool{10 * time.Second: false, 20 * time.Second: true} {
			ctx, cancel := context.WithTimeout(t.Context(), within)
			began := time.Now()
			if err := s.Check(ctx); (err == nil) != lives {
				t.Errorf("within %v a server that answers after 15 s: %v", within, err)
			}
			if ctx.Err() != nil {
				t.Errorf("Check returned after %v, past the caller's deadline", time.Since(began))
			}
			cancel()
			time.Sleep(time.Minute)
		}
	})
}
