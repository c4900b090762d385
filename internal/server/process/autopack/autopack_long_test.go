//go:build long

package autopack_test

import (
	"context"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/process/autopack"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestRunWaitsOrFails(t *testing.T) {
	t.Parallel()
	simulate(t, "a restart at noon reports the missed run", func(s *site) {
		s.restart(9 * time.Hour)
		s.want(0, "last missed: the server was stopped", true)
		s.restart(0)
		s.want(0, "last missed", true)
		s.must(s.mirror.Pack(s.t.Context(), storage.PackOptions{Through: storage.MaxTID}))
		time.Sleep(2 * time.Minute)
		s.want(1, "last missed", false)
	})
	simulate(t, "a degraded mirror", func(s *site) {
		s.must(s.mirror.Disable(s.t.Context(), "b", "test"))
		s.work(time.Hour)
		s.want(0, "waiting: the mirror is degraded", false)
		s.work(4 * time.Hour)
		s.want(0, "last missed: the mirror is degraded", true)
	})
	simulate(t, "a verification", func(s *site) {
		ctx, cancel := context.WithCancel(s.t.Context())
		go s.mirror.Verify(ctx, raidstorage.VerifyOptions{BytesPerSecond: 1})
		s.work(11 * time.Minute)
		s.want(0, "waiting: the mirror is busy", false)
		cancel()
		s.work(2 * time.Minute)
		s.want(1, "last ok", false)
	})
	simulate(t, "a resync that interrupts the pack", func(s *site) {
		s.backend.Inject(storagetest.Fault{Call: storagetest.CallStagePack, Kind: storagetest.Observe, Delay: time.Hour, Times: 1})
		s.work(40 * time.Minute)
		s.want(0, "running", false)
		s.must(s.mirror.Disable(s.t.Context(), "a", "test"))
		s.must(s.mirror.Recover(s.t.Context(), "a"))
		s.work(2 * time.Minute)
		s.want(1, "last ok", false)
	})
	simulate(t, "a backup that is behind", func(s *site) {
		s.archived.Store(uint64(s.commits[1].tid))
		s.work(time.Hour)
		s.want(0, "waiting: the backup", false)
		s.archived.Store(uint64(storage.MaxTID))
		s.work(2 * time.Minute)
		s.want(1, "last ok", false)
	})
	simulate(t, "a full disk", func(s *site) {
		s.free.Store(1 << 20)
		s.work(time.Hour)
		s.want(0, "last failed: backend a has", true)
		s.free.Store(1 << 40)
		s.work(time.Hour)
		s.want(1, "last ok", false)
	})
	simulate(t, "a disk that the previous pack's old file fills", func(s *site) {
		s.free.Store(1 << 20)
		s.packSpace.Store(1 << 30)
		s.work(time.Hour)
		s.want(1, "last ok", false)
	})
	simulate(t, "failures are retried with backoff until the window closes", func(s *site) {
		s.backend.Inject(storagetest.Fault{Call: storagetest.CallSwitch})
		s.work(5 * time.Hour)
		s.want(7, "idle: ; last failed", true) // after 0, 5, 15, 35, 75, 135 and 195 minutes
	})
	simulate(t, "no pack starts unless the state can be saved", func(s *site) {
		s.notesLeft.Store(0)
		s.work(20 * time.Minute)
		s.want(0, "store is down", true)
	})
	simulate(t, "a new calendar begins with its next time", func(s *site) {
		s.must(s.scheduler.Set(s.schedule("daily 02:40 UTC")))
		s.work(time.Hour)
		s.want(0, "idle", false)
		s.must(s.scheduler.Set(autopack.Schedule{}))
		s.work(time.Hour)
		s.must(s.scheduler.Set(s.schedule("daily 05:00 UTC")))
		s.work(time.Hour)
		s.want(1, "last ok", false)
	})
}

// TestClockJumps relies on work, which checks the retained history against the true time.
//
// Without rule K12: A host boots with its clock years ahead, and the next pack removes all history.
// A new leader repeats a completed run.
func TestClockJumps(t *testing.T) {
	t.Parallel()
	const years = int64(3650 * 24 * time.Hour)
	simulate(t, "while running", func(s *site) {
		s.skew.Store(years)
		s.work(20 * time.Minute)
		s.want(1, "last limited", false)
		s.work(3 * time.Hour)
		s.skew.Add(int64(20 * time.Hour))
		s.work(time.Hour)
		s.want(2, "last ok", false)
		s.skew.Store(0)
		s.work(time.Hour)
		s.want(2, "idle", true) // the transactions are now dated in the future
	})
	simulate(t, "after the correction", func(s *site) {
		s.skew.Store(years)
		s.work(time.Minute)
		s.skew.Store(0)
		for range 25 {
			s.work(time.Hour)
			s.restart(0)
		}
		if c := s.commits[len(s.commits)-10]; s.has(c) {
			s.t.Errorf("at %v, the revision of %v is still there", time.Now(), c.at)
		}
		s.want(2, "last ok", false)
	})
	simulate(t, "at boot", func(s *site) {
		s.stop()
		s.skew.Store(years)
		s.start()
		s.work(20 * time.Minute)
		s.want(1, "last limited", false)
	})
	for seed := range uint64(2) {
		simulate(t, "at random", func(s *site) {
			s.t.Log("seed", seed)
			random := rand.New(rand.NewPCG(seed, 0))
			for range 20 {
				jump := time.Duration(random.Int64N(int64(30 * time.Hour)))
				switch random.IntN(4) {
				case 0:
					s.skew.Add(int64(jump))
				case 1:
					s.stop()
					s.skew.Add(int64(jump))
					s.start()
				case 2:
					s.restart(jump / 10)
				}
				s.work(time.Duration(random.Int64N(int64(90 * time.Minute))))
			}
			if s.packs.Load() == 0 {
				s.t.Error("no pack has run")
			}
		})
	}
}
