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
	"github.com/zeoraid/raidstorage/internal/mirrortest"
	"github.com/zeoraid/raidstorage/storagetest"
)

// A scrub is past the blobs when the server ends, and goes on there. Meanwhile one member has lost its blobs, and
// has to serve without them until the other one returns.
func TestAScrubThatGoesOnDoesNotSayThatBlobsAreBack(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		d := newDisks(t, 2)
		m := d.fill()
		tids := d.blobs(m, 20, 21)
		for i := range raidstorage.OID(60) {
			if _, err := mirrortest.Commit(m, 100+i, storagetest.Pickled(strings.Repeat("x", 1000))); err != nil {
				t.Fatal(err)
			}
		}
		m.Close()
		d.cfg.AutoRecover, d.cfg.RetryMin, d.cfg.RetryMax = raidstorage.AutoRecoverOn, time.Second, time.Minute
		d.cfg.Scrub = raidstorage.Scrub{Interval: 3 * time.Hour, BytesPerSecond: 100}
		m = mirrortest.Open(t, d.cfg)
		time.Sleep(3*time.Hour + 200*time.Second) // simulated: the scrub is past the blobs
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
		m = mirrortest.Open(t, d.cfg)
		time.Sleep(10 * time.Second) // simulated
		wantStates(t, m, "b1")
		away.Store(false)
		time.Sleep(time.Hour) // simulated
		wantStates(t, m, "b1", "b2")
		for i, tid := range tids {
			wantBlob(t, d.storage("b1"), raidstorage.OID(20+i), tid)
		}
	})
}

func TestAScrubThatWasSwitchedOffDoesNotGoOn(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.scrubbed(time.Hour, 1000)
		m := w.Start()
		w.large(m, 200)
		<-time.After(time.Hour + 50*time.Second)
		m.Close()
		w.Config.Scrub = raidstorage.Scrub{}
		w.Config.AutoRecover = raidstorage.AutoRecoverOff
		m = w.Start()
		events := m.Watch(t.Context())
		go func() { time.Sleep(10 * time.Minute); m.Close() }()
		for e := range events {
			if e.Kind == raidstorage.EventScrub {
				t.Errorf("a scrub has run, which is off: %+v", e.Scrub.VerifyProgress)
			}
		}
	})
}

// After a first start one of the copies has a bad sector in the middle. It leaves and comes back, and is not compared for ever.
func TestAFirstComparisonEnds(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		d := newDisks(t, 2)
		m := d.fill()
		for i := range raidstorage.OID(60) {
			if _, err := mirrortest.Commit(m, 100+i, storagetest.Pickled("x")); err != nil {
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
		m = mirrortest.Open(t, d.cfg)
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Hour) // simulated
		defer cancel()
		runs := 0
		for e := range m.Watch(ctx) {
			if e.Kind == raidstorage.EventScrub {
				runs++
			}
		}
		if runs < 1 || runs > 5 {
			t.Errorf("it was compared %d times in three hours", runs)
		}
	})
}
