//go:build long

package mirrortests

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
)

// The mirror had to start with a backend that lacks its blobs. When another backend returns with
// them, the first one receives them and stays in sync.
func TestBackendServingWithoutBlobsGetsThemFromAReturningBackend(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		d := newDisks(t, 2)
		m := d.fill()
		tids := d.blobs(m, 20, 21)
		m.Close()
		d.loseAllBlobs(0)
		second, away := d.cfg.Backends[1].Open, new(atomic.Bool)
		away.Store(true)
		d.cfg.Backends[1].Open = func(ctx context.Context) (raidstorage.Storage, error) {
			if away.Load() {
				return nil, errors.New("its host is not up yet")
			}
			return second(ctx)
		}
		d.cfg.AutoRecover, d.cfg.RetryMin, d.cfg.RetryMax = raidstorage.AutoRecoverOn, time.Second, time.Minute
		m = mirrorfixture.Open(t, d.cfg)
		time.Sleep(5 * d.cfg.RetryMax) // simulated time
		wantStates(t, m, "b1")
		away.Store(false)
		for range 2 {
			time.Sleep(5 * d.cfg.RetryMax) // simulated time
			wantStates(t, m, "b1", "b2")
			for i, tid := range tids {
				wantBlob(t, d.storage("b1"), raidstorage.OID(20+i), tid)
			}
			m.Close()
			m = mirrorfixture.Open(t, d.cfg)
			wantStates(t, m, "b1", "b2") // the record shows that the blobs are back
		}
	})
}

// Replicas created outside the mirror are compared in full after the first start, even if one of
// them is temporarily down.
func TestInitialComparisonWaitsForAnUnavailableBackend(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		d := newDisks(t, 2)
		m := d.fill()
		tids := d.blobs(m, 20, 21)
		m.Close()
		d.lose(1, 20, tids[0])
		d.cfg.Membership = &raidstorage.MemoryRegister{}
		d.cfg.AutoRecover, d.cfg.RetryMin, d.cfg.RetryMax = raidstorage.AutoRecoverOn, time.Second, time.Minute
		second, away := d.cfg.Backends[1].Open, new(atomic.Bool)
		d.cfg.Backends[1].Open = func(ctx context.Context) (raidstorage.Storage, error) {
			if away.Load() {
				return nil, errors.New("its host restarts")
			}
			return second(ctx)
		}
		d.cfg.Scrub.BytesPerSecond = 100
		m = mirrorfixture.Open(t, d.cfg)
		wantStates(t, m, "b1", "b2")
		away.Store(true)
		d.faulty("b2").CutOff()
		time.Sleep(5 * d.cfg.RetryMax) // simulated time
		wantStates(t, m, "b1")
		away.Store(false)
		time.Sleep(5 * d.cfg.RetryMax) // simulated time
		wantStates(t, m, "b1", "b2")
		wantBlob(t, d.storage("b2"), 20, tids[0])
	})
}
