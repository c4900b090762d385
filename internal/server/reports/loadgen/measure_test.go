package loadgen_test

import (
	"context"
	"errors"
	"os"
	"runtime"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/reports/loadgen"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
)

// one is a storage in which one load hangs.
type one struct {
	storage.Storage
	loads    atomic.Int64
	released chan struct{}
}

func (s *one) LoadBefore(ctx context.Context, oid storage.OID, before storage.TID) (storage.Revision, error) {
	if s.loads.Add(1) == 50 {
		<-s.released
	}
	return s.Storage.LoadBefore(ctx, oid, before)
}

// A client that times out does not affect the results of the others.
func TestClientTimeoutDoesNotAffectOtherResults(t *testing.T) {
	t.Parallel()
	s := &one{Storage: memstorage.New("1"), released: make(chan struct{})}
	_, address := serveStorage(t, "tcp", "127.0.0.1:0", s)
	t.Cleanup(func() { close(s.released) })
	target := loadgen.Target{Address: address, Storage: "1", Patience: time.Second}
	objects, err := loadgen.Populate(t.Context(), target, 1, 10)
	if err != nil {
		t.Fatal(err)
	}
	r, err := loadgen.Run(t.Context(), target, objects, loadgen.Work{Connections: 2, InFlight: 1, Duration: 200 * time.Millisecond})
	if err != nil || r.Operations < 50 {
		t.Errorf("%d operations, %v", r.Operations, err)
	}
}

func TestCancellationStopsTheRun(t *testing.T) {
	t.Parallel()
	_, _, address := serve(t, "tcp", "127.0.0.1:0")
	target := loadgen.Target{Address: address, Storage: "1"}
	ctx, cancel := context.WithCancel(t.Context())
	objects, err := loadgen.Populate(ctx, target, 1, 10)
	if err != nil {
		t.Fatal(err)
	}
	time.AfterFunc(50*time.Millisecond, cancel)
	if r, err := loadgen.Run(ctx, target, objects, loadgen.Work{Connections: 3, InFlight: 1, Duration: time.Hour}); !errors.Is(err, context.Canceled) {
		t.Errorf("%+v, %v", r, err)
	}
}

// Idle clients receive invalidations, and it is an error if the server drops them.
func TestIdleClients(t *testing.T) {
	t.Parallel()
	for _, drop := range []bool{false, true} {
		server, _, address := serve(t, "tcp", "127.0.0.1:0")
		target := loadgen.Target{Address: address, Storage: "1"}
		idle, connected, err := loadgen.Listen(t.Context(), target, 20)
		if err != nil {
			t.Fatal(err)
		}
		if n := server.Status()["1"].Connections; n != 20 {
			t.Errorf("%d clients are connected, want 20", n)
		}
		if _, err := loadgen.Run(t.Context(), target, nil, loadgen.Work{Connections: 1, InFlight: 1, Writes: 1, Duration: 10 * time.Millisecond}); err != nil {
			t.Error(err)
		}
		if drop {
			if err := server.Close(); err != nil {
				t.Error(err)
			}
			<-connected.Done()
		}
		if err := idle.Close(); (err != nil) != drop {
			t.Errorf("dropped by the server: %v, and the error is %v", drop, err)
		}
	}
}

// The test measures the processor time of its own process.
func TestProcessorTime(t *testing.T) {
	t.Parallel()
	if _, err := loadgen.ProcessorTime(-1); err == nil {
		t.Error("a process that cannot be has a processor time")
	}
	if runtime.GOOS != "linux" {
		return // not available on this platform
	}
	_, _, address := serve(t, "tcp", "127.0.0.1:0")
	target := loadgen.Target{Address: address, Storage: "1", PID: os.Getpid()}
	r, err := loadgen.Run(t.Context(), target, nil, loadgen.Work{Connections: 1, InFlight: 1, Writes: 1, Duration: 10 * time.Millisecond})
	if err != nil || r.ServerCPU <= 0 || r.OwnCPU <= 0 {
		t.Errorf("%+v, %v", r, err)
	}
}
