package door

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// client is a client of the proxy. It records when it is greeted and when its connection closes.
type client struct {
	net.Conn
	greeted, ended chan struct{}
}

func (w *fakeNetwork) client() *client {
	w.t.Helper()
	nc, err := w.dial(context.Background(), "tcp", "door")
	if err != nil {
		w.t.Fatal(err)
	}
	c := &client{nc, make(chan struct{}), make(chan struct{})}
	go func() {
		defer close(c.ended)
		if _, err := io.ReadFull(nc, make([]byte, 6)); err == nil {
			close(c.greeted)
			io.Copy(io.Discard, nc)
		}
	}()
	w.t.Cleanup(func() {
		nc.Close()
		<-c.ended
	})
	return c
}

// limit is the time within which clients must be disconnected from a silent server. It allows extra
// time for in-memory connections, which have no kernel buffer.
const limit = responseTimeout + 3*pingInterval

func within(t *testing.T, what string, happened <-chan struct{}, limit time.Duration) {
	t.Helper()
	select {
	case <-happened:
	case <-time.After(limit):
		t.Fatalf("not %s after %v", what, limit)
	}
}

func notYet(t *testing.T, what string, happened <-chan struct{}) {
	t.Helper()
	synctest.Wait()
	select {
	case <-happened:
		t.Fatalf("%s already", what)
	default:
	}
}

func TestClientsWaitUntilAServerLeads(t *testing.T) {
	bubble(t, func(w *fakeNetwork) {
		w.open(Options{Servers: []string{"one", "two"}})
		c := w.client()
		time.Sleep(time.Hour)
		notYet(w.t, "greeted", c.greeted)
		notYet(w.t, "dropped", c.ended)
		w.serve("two", zeoserver.Config{})
		within(w.t, "greeted", c.greeted, time.Second)
		time.Sleep(time.Hour)
		notYet(w.t, "dropped", c.ended)
	})
}

func TestClientsFailOverFromASilentServer(t *testing.T) {
	bubble(t, func(w *fakeNetwork) {
		one, _ := w.serve("one", zeoserver.Config{})
		w.open(Options{Servers: []string{"one", "two"}})
		first := w.client()
		within(w.t, "greeted", first.greeted, time.Second)
		time.Sleep(time.Minute)
		one.sleep()
		defer one.wake()
		waiting := w.client() // the silent server accepts it
		within(w.t, "dropped", first.ended, limit)
		w.serve("two", zeoserver.Config{})
		within(w.t, "greeted", w.client().greeted, time.Second)
		within(w.t, "greeted", waiting.greeted, time.Second)
	})
}

// A server may withhold its greeting until it has confirmed that it leads, while another one is the
// leader.
func TestClientsSkipAServerThatWithholdsItsGreeting(t *testing.T) {
	bubble(t, func(w *fakeNetwork) {
		var leads atomic.Bool
		w.serve("one", zeoserver.Config{Fresh: func(context.Context) error {
			if leads.Load() {
				return nil
			}
			return errors.New("not now")
		}})
		w.open(Options{Servers: []string{"one", "two"}})
		c := w.client()
		time.Sleep(time.Minute)
		notYet(w.t, "greeted", c.greeted)
		_, end := w.serve("two", zeoserver.Config{})
		within(w.t, "greeted", c.greeted, time.Second)
		end()
		within(w.t, "dropped", c.ended, time.Second)
		c = w.client()
		time.Sleep(time.Minute)
		notYet(w.t, "greeted", c.greeted)
		notYet(w.t, "dropped", c.ended)
		leads.Store(true)
		within(w.t, "greeted", c.greeted, time.Second)
		leads.Store(false)
		time.Sleep(time.Minute)
		w.serve("two", zeoserver.Config{})
		within(w.t, "dropped", c.ended, time.Second)
	})
}

// greeter is a server that greets but rejects every registration. Idle and encrypted connections stay open.
func (w *fakeNetwork) greeter(address string) *pausableListener {
	h := w.listen(address)
	var running sync.WaitGroup
	running.Go(func() {
		for {
			nc, err := h.Accept()
			if err != nil {
				return
			}
			running.Go(func() {
				defer nc.Close()
				if _, err := nc.Write([]byte("\x00\x00\x00\x02Z5")); err == nil {
					first := make([]byte, 1)
					if nc.Read(first); first[0] != 0 { // not the length of a ZEO handshake
						io.Copy(io.Discard, nc)
					}
				}
			})
		}
	})
	w.t.Cleanup(func() {
		h.Close()
		running.Wait()
	})
	return h
}

// A server that shuts down stops listening, and closes each connection once its commit has ended.
// The proxy must not cut these connections before another server leads.
func TestCommitsCanFinishOnAServerThatShutsDown(t *testing.T) {
	bubble(t, func(w *fakeNetwork) {
		one := w.greeter("one")
		w.open(Options{Servers: []string{"one", "two"}})
		c := w.client()
		within(w.t, "greeted", c.greeted, time.Second)
		one.Close()
		time.Sleep(time.Minute)
		notYet(w.t, "dropped", c.ended)
		w.greeter("two")
		within(w.t, "dropped", c.ended, time.Second)
	})
}

// The proxy monitors the server even so.
func TestServerThatRefusesRegistrationIsStillMonitored(t *testing.T) {
	bubble(t, func(w *fakeNetwork) {
		one := w.greeter("one")
		w.open(Options{Servers: []string{"one", "two"}})
		c := w.client()
		within(w.t, "greeted", c.greeted, time.Second)
		time.Sleep(time.Minute)
		notYet(w.t, "dropped", c.ended)
		one.sleep()
		defer one.wake()
		within(w.t, "dropped", c.ended, limit)
	})
}

func TestClientsAboveTheLimitWait(t *testing.T) {
	bubble(t, func(w *fakeNetwork) {
		w.greeter("one")
		w.open(Options{Servers: []string{"one"}, MaxClients: 2})
		first, second := w.client(), w.client()
		within(w.t, "greeted", first.greeted, time.Second)
		within(w.t, "greeted", second.greeted, time.Second)
		third := w.client()
		time.Sleep(time.Hour)
		notYet(w.t, "greeted", third.greeted)
		notYet(w.t, "dropped", third.ended)
		first.Close()
		within(w.t, "greeted", third.greeted, time.Second)
	})
}

func TestClientsThatDisconnectWithoutALeaderFreeTheirSlots(t *testing.T) {
	bubble(t, func(w *fakeNetwork) {
		w.open(Options{Servers: []string{"one"}, MaxClients: 1})
		for range 10 {
			w.client().Close()
		}
		c := w.client()
		time.Sleep(time.Second)
		w.serve("one", zeoserver.Config{})
		within(w.t, "greeted", c.greeted, time.Second)
	})
}

// After one side half-closes, the other side's data still arrives.
func TestHalfCloseKeepsTheOtherDirectionOpen(t *testing.T) {
	t.Parallel()
	server, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var running sync.WaitGroup
	defer running.Wait()
	defer server.Close()
	running.Go(func() {
		for {
			nc, err := server.Accept()
			if err != nil {
				return
			}
			running.Go(func() {
				defer nc.Close()
				nc.Write([]byte("\x00\x00\x00\x02Z5"))
				first := make([]byte, 8)
				if _, err := io.ReadFull(nc, first); err != nil || string(first[4:]) == "ruok" {
					return // the proxy's own connection
				}
				if rest, err := io.ReadAll(nc); err == nil {
					nc.Write(bytes.ToUpper(rest))
				}
			})
		}
	})
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	running.Go(func() {
		if err := Serve(ctx, l, Options{Servers: []string{server.Addr().String()}}); err != nil {
			t.Error(err)
		}
	})
	defer cancel()
	nc, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	greeting := make([]byte, 6)
	if _, err := io.ReadFull(nc, greeting); err != nil {
		t.Fatal(err)
	}
	if _, err := nc.Write([]byte("question and more")); err != nil {
		t.Fatal(err)
	}
	if err := nc.(*net.TCPConn).CloseWrite(); err != nil {
		t.Fatal(err)
	}
	if got, err := io.ReadAll(nc); err != nil || string(got) != " AND MORE" {
		t.Errorf("%q, %v", got, err)
	}
}

func TestInvalidOptionsAreRejected(t *testing.T) {
	t.Parallel()
	for _, o := range []Options{{}, {Servers: []string{""}}, {Servers: []string{"a:1"}, MaxClients: -1}} {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		if _, invalid := errors.AsType[*storage.InvalidError](Serve(t.Context(), l, o)); !invalid {
			t.Errorf("%+v is taken", o)
		}
		if l.Close() == nil {
			t.Error("the listener is left open")
		}
	}
}
