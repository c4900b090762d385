package running

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/memstorage"
)

func TestReachableHostEndsTheBackoff(t *testing.T) {
	t.Parallel()
	port, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer port.Close()
	o := &Opened{backends: termBackends{unreachable: make(map[string]net.Addr)}}
	var refusals atomic.Int32 // how many more dials of backend b fail
	cfg := raidstorage.Config{Membership: &raidstorage.MemoryRegister{}, RetryMin: time.Hour, Timeouts: raidstorage.Timeouts{Open: time.Minute}}
	for _, name := range []string{"a", "b"} {
		disk := memstorage.New(name)
		defer disk.Close()
		cfg.Backends = append(cfg.Backends, raidstorage.Backend{Name: name, Open: func(context.Context) (raidstorage.Storage, error) {
			if name == "b" && refusals.Add(-1) >= 0 {
				err := &net.OpError{Op: "dial", Addr: port.Addr(), Err: errors.New("network is unreachable")}
				if refusals.Load() == 0 {
					o.backends.recordDial("main/b", err)
				}
				return nil, err
			}
			return disk.Another(name), nil
		}})
	}
	m, err := raidstorage.Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	m.Close()
	refusals.Store(2) // at startup, and for the first resync
	if m, err = raidstorage.Open(t.Context(), cfg); err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	o.Mirrors = map[string]*raidstorage.Mirror{"main": m}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for tick := time.Tick(10 * time.Millisecond); m.Status().Condition != raidstorage.Optimal; <-tick {
		if o.RetryReachable(ctx); ctx.Err() != nil {
			t.Fatalf("backend b was not resynced: %+v", m.Status())
		}
	}
}
