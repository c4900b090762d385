package zeoclient

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// TestCheckTellsOfALostConnection: a new one does not make up for it, as the server may have
// been emptied meanwhile.
func TestCheckTellsOfALostConnection(t *testing.T) {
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

// TestCheckOfASilentServer: it has a connection, and says nothing.
func TestCheckOfASilentServer(t *testing.T) {
	t.Parallel()
	f := startFake(t)
	s := connectTo(t, f, func(o *Options) { o.heartbeatTimeout = 50 * time.Millisecond })
	f.setHook(func(_ *fakeConn, m zeowire.Message) bool { return m.Name == zeowire.LastTransaction })
	wantError[*TimeoutError](t, "check of a silent server", s.Check(bounded(t)))
}

// TestASilentServerLosesItsConnection: calls that wait end long before their own timeout, and one
// that answers keeps its connection.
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

// TestDial: whoever dials decides where the connection leads.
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

// TestCheckIsAsPatientAsCalls: who lets commits wait for longer knows of a disk that stalls.
func TestCheckIsAsPatientAsCalls(t *testing.T) {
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
				t.Errorf("the answer comes after %v, too late for who asks", time.Since(began))
			}
			cancel()
			time.Sleep(time.Minute)
		}
	})
}
