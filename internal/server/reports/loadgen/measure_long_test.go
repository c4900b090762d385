//go:build long

package loadgen_test

import (
	"context"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/reports/loadgen"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
)

// slow is a storage in which one load is slow, and the others hang.
type slow struct {
	storage.Storage
	loads    atomic.Int64
	takes    time.Duration
	released chan struct{}
}

func (s *slow) LoadBefore(ctx context.Context, oid storage.OID, before storage.TID) (storage.Revision, error) {
	var ready <-chan time.Time
	if s.loads.Add(1) == 1 {
		ready = time.After(s.takes)
	}
	select {
	case <-ready:
	case <-s.released:
	}
	return s.Storage.LoadBefore(ctx, oid, before)
}

// A server that answers some clients within the timeout is measured as slow. One that answers none
// is reported as hanging.
func TestSlowAndSilentServers(t *testing.T) {
	t.Parallel()
	const patience = 3 * time.Second
	var cases sync.WaitGroup // they only wait, so they share one of the parallel slots
	defer cases.Wait()
	for _, takes := range []time.Duration{patience / 10, time.Hour} {
		cases.Go(func() {
			t.Run(takes.String(), func(t *testing.T) {
				s := &slow{Storage: memstorage.New("1"), takes: takes, released: make(chan struct{})}
				_, address := serveStorage(t, "tcp", "127.0.0.1:0", s)
				t.Cleanup(func() { close(s.released) })
				target := loadgen.Target{Address: address, Storage: "1", Patience: patience}
				objects, err := loadgen.Populate(t.Context(), target, 1, 10)
				if err != nil {
					t.Fatal(err)
				}
				r, err := loadgen.Run(t.Context(), target, objects, loadgen.Work{Connections: 2, InFlight: 1, Duration: time.Millisecond})
				switch {
				case takes > patience:
					if err == nil || !strings.Contains(err.Error(), address+": none of 2 clients received a reply for 3s") {
						t.Errorf("a server that hangs: %+v, %v", r, err)
					}
				case err != nil || r.Operations != 1 || r.P99 < patience:
					t.Errorf("a slow server: %+v, %v", r, err)
				}
			})
		})
	}
}
