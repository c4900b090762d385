package mirrortests

import (
	"context"
	"log/slog"
	"runtime"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// hangingLog is a log writer whose disk can hang.
type hangingLog struct {
	hangs atomic.Bool
	works chan struct{} // closed when the disk works again
}

func (s *hangingLog) Write(b []byte) (int, error) {
	if s.hangs.Load() {
		<-s.works
	}
	return len(b), nil
}

// The log may be on the very disk whose failure the watchers must learn about.
func TestHungLogDoesNotBlockEvents(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		log := &hangingLog{works: make(chan struct{})}
		w.Config.Logger = slog.New(slog.NewTextHandler(log, nil))
		m := w.Start()
		defer close(log.works)
		idle(time.Minute) // until the startup has been logged
		events := m.Watch(t.Context())
		log.hangs.Store(true)
		m.TellRoom("b1", true, "its disk is full")
		idle(time.Minute)
		m.TellRoom("b2", true, "its disk is full")
		idle(time.Minute)
		if n := len(events); n != 2 {
			t.Errorf("watchers received %d disk events, want 2", n)
		}
	})
}

// A backend's event is sent before the change that it reports is visible to reads.
func TestBackendServesWhenWaitReturns(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	cfg := raidstorage.Config{
		WriteQuorum: 2, StartQuorum: 2, // so that both backends return in one transition
		Membership: &raidstorage.MemoryRegister{}, RetryMin: time.Millisecond, Logger: slog.New(slog.DiscardHandler),
		// Each change of state reads the clock, so the waiter can run between those of a and b.
		Clock: func() time.Time {
			for range 100 {
				runtime.Gosched()
			}
			return time.Now()
		},
	}
	for _, name := range []string{"a", "b"} {
		db := memstorage.New(name)
		cfg.Backends = append(cfg.Backends, storage.Backend{Name: name, Open: func(context.Context) (storage.Storage, error) {
			s := storagetest.Faulty(db.Another(name))
			s.Inject(storagetest.Fault{Call: storagetest.CallFinish, Kind: storagetest.LoseReply})
			return s, nil
		}})
	}
	m, err := raidstorage.Open(ctx, cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	for oid := storage.OID(1); oid <= 20; oid++ {
		// A chosen tid keeps Update from resolving the outcome itself.
		meta := storage.Meta{TID: storage.TIDFromTime(time.Now().Add(time.Duration(oid) * time.Second))}
		_, err := storage.Update(ctx, m, meta, func(txn storage.Txn) error { return txn.Store(ctx, oid, 0, []byte("x")) })
		if storage.Classify(err) != storage.ClassUnknown {
			t.Fatalf("Update returned %v, want an unknown outcome", err)
		}
		if err := m.WaitForBackend(ctx, "a", raidstorage.StateInSync); err != nil {
			t.Fatal(err)
		}
		if _, err := storage.Load(ctx, m, oid); err != nil {
			t.Fatalf("the backend is in sync, but a load fails: %v", err)
		}
		if err := m.WaitFor(ctx, raidstorage.Optimal); err != nil {
			t.Fatal(err)
		}
	}
}
