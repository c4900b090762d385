//go:build long

package mirrortests

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// The server stops when a scrub is past the blobs, and the scrub later resumes there. In between,
// one backend has lost its blobs, and must serve without them until the other returns.
func TestResumedScrubDoesNotClearMissingBlobs(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		d := newDisks(t, 2)
		m := d.fill()
		tids := d.blobs(m, 20, 21)
		for i := range raidstorage.OID(60) {
			if _, err := mirrorfixture.Commit(m, 100+i, storagetest.Pickled(strings.Repeat("x", 1000))); err != nil {
				t.Fatal(err)
			}
		}
		m.Close()
		d.cfg.AutoRecover, d.cfg.RetryMin, d.cfg.RetryMax = raidstorage.AutoRecoverOn, time.Second, time.Minute
		d.cfg.Scrub = raidstorage.Scrub{Interval: 10 * time.Minute, BytesPerSecond: 1000}
		m = mirrorfixture.Open(t, d.cfg)
		time.Sleep(d.cfg.Scrub.Interval + 20*time.Second) // simulated time
		if p := scrub(t, m).Running; p == nil || p.TID <= tids[1] {
			t.Fatalf("the scrub should be running and past the blobs, but is at %+v", p)
		}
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
		m = mirrorfixture.Open(t, d.cfg)
		time.Sleep(10 * time.Second) // simulated time
		wantStates(t, m, "b1")
		away.Store(false)
		time.Sleep(d.cfg.Scrub.Interval / 2) // simulated time; the next periodic run is not due yet
		wantStates(t, m, "b1", "b2")
		for i, tid := range tids {
			wantBlob(t, d.storage("b1"), raidstorage.OID(20+i), tid)
		}
	})
}

// After a first start, one replica has a bad sector in the middle. It leaves and rejoins, and the
// initial comparison does not repeat forever.
func TestInitialComparisonDoesNotRepeatForever(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		d := newDisks(t, 2)
		m := d.fill()
		for i := range raidstorage.OID(60) {
			if _, err := mirrorfixture.Commit(m, 100+i, storagetest.Pickled("x")); err != nil {
				t.Fatal(err)
			}
		}
		m.Close()
		d.cfg.Membership = &raidstorage.MemoryRegister{}
		d.cfg.AutoRecover, d.cfg.RetryMin, d.cfg.RetryMax = raidstorage.AutoRecoverOn, time.Second, time.Minute
		second := d.cfg.Backends[1].Open
		d.cfg.Backends[1].Open = func(ctx context.Context) (raidstorage.Storage, error) {
			s, err := second(ctx)
			if err == nil {
				s.(*storagetest.FaultyStorage).Inject(storagetest.Fault{Call: storagetest.CallNext, Kind: storagetest.Fail, After: 30})
			}
			return s, err
		}
		m = mirrorfixture.Open(t, d.cfg)
		ctx, cancel := context.WithTimeout(t.Context(), 20*d.cfg.RetryMax) // simulated time
		defer cancel()
		runs := 0
		for e := range m.Watch(ctx) {
			if e.Kind == raidstorage.EventScrub {
				runs++
			}
		}
		if runs < 1 || runs > 5 {
			t.Errorf("the initial comparison ran %d times in twenty minutes, want 1 to 5", runs)
		}
	})
}
