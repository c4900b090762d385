//go:build long

package histories_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// Reconfigurations, recoveries, packs, commits, disabled backends and Close run concurrently.
// Nothing may hang or be lost, and every opened storage must be closed.
func TestReconfigurationDuringOtherOperationsLosesNothing(t *testing.T) {
	t.Parallel()
	for seed := range uint64(4) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			t.Parallel()
			scenarioIn(t, 5, func(t *testing.T, w *mirrorfixture.World) { reconfigureDuringOtherOperations(t, w, seed) })
		})
	}
}

func reconfigureDuringOtherOperations(t *testing.T, w *mirrorfixture.World, seed uint64) {
	w.All = w.Config.Backends
	var mu sync.Mutex // guards opened, acknowledged and commits
	var opened []*storagetest.FaultyStorage
	for i := range w.All {
		open := w.Opener(i)
		w.All[i].Open = func(ctx context.Context) (raidstorage.Storage, error) {
			s, err := open(ctx)
			if err == nil {
				mu.Lock()
				opened = append(opened, s.(*storagetest.FaultyStorage))
				mu.Unlock()
			}
			return s, err
		}
	}
	w.Config.Backends, w.Config.AutoRecover = w.All[:3:3], raidstorage.AutoRecoverOn
	m := w.Start()
	w.Fill(m, 10)
	ctx, stop := context.WithCancel(t.Context())
	var all sync.WaitGroup
	acknowledged, commits := map[raidstorage.OID]int{}, 0
	worker := func(id uint64, step func(rng *rand.Rand)) {
		all.Go(func() {
			for rng := rand.New(rand.NewPCG(seed, id)); ctx.Err() == nil; {
				step(rng)
				<-time.After(time.Duration(rng.IntN(3000)) * time.Millisecond)
			}
		})
	}
	for id := range uint64(3) {
		n := 0
		worker(id, func(*rand.Rand) {
			n++
			if _, err := mirrorfixture.Commit(m, raidstorage.OID(1000+id), fmt.Sprint(n)); err == nil {
				mu.Lock()
				acknowledged[raidstorage.OID(1000+id)] = n
				commits++
				mu.Unlock()
			}
		})
	}
	for id := uint64(10); id < 13; id++ {
		worker(id, func(rng *rand.Rand) {
			limited, cancel := context.WithTimeout(ctx, time.Duration(rng.IntN(10000))*time.Millisecond)
			defer cancel()
			c := m.Settings()
			c.NoWait = rng.IntN(2) == 0
			spare := w.All[rng.IntN(len(w.All))]
			at := slices.IndexFunc(c.Backends, func(b raidstorage.Backend) bool { return b.Name == spare.Name })
			switch k := rng.IntN(len(c.Backends)); {
			case at < 0:
				c.Backends = slices.Insert(c.Backends, k, spare)
			case rng.IntN(4) == 0:
				c.Backends[at] = spare // replaces the storage
			case len(c.Backends) > 1:
				c.Backends = slices.Delete(c.Backends, at, at+1)
			}
			c.WriteQuorum = 1 + rng.IntN(min(2, len(c.Backends)))
			c.StartQuorum = 1
			m.Change(limited, c)
		})
	}
	faults := rand.New(rand.NewPCG(seed, 99)) // guarded by the register's lock
	w.Register.On(func(raidstorage.Membership) mirrorfixture.RegisterFault {
		if faults.IntN(8) > 0 {
			return mirrorfixture.RegisterWorks
		}
		return []mirrorfixture.RegisterFault{mirrorfixture.RegisterFails, mirrorfixture.RegisterLosesReply, mirrorfixture.RegisterIsLate}[faults.IntN(3)]
	})
	worker(24, func(*rand.Rand) { w.Register.Deliver() })
	worker(20, func(rng *rand.Rand) {
		last, _ := m.LastTID(ctx)
		m.Pack(ctx, raidstorage.PackOptions{Through: last - 1<<32})
	})
	worker(21, func(rng *rand.Rand) { m.Recover(ctx, mirrorfixture.Name(rng.IntN(5))) })
	worker(22, func(rng *rand.Rand) {
		m.Verify(ctx, raidstorage.VerifyOptions{})
		if f := w.Backend(mirrorfixture.Name(rng.IntN(5))); f != nil && rng.IntN(2) == 0 {
			f.CutOff()
		}
	})
	worker(23, func(rng *rand.Rand) { m.LoadBefore(ctx, raidstorage.OID(1000+rng.IntN(3)), raidstorage.MaxTID) })
	<-time.After(2 * time.Minute)
	if seed%2 == 0 { // closes the mirror concurrently
		if err := m.Close(); err != nil {
			t.Errorf("Close: %v", err)
		}
	}
	stop()
	all.Wait()
	m.Close()
	for _, s := range opened {
		if _, err := s.LastTID(t.Context()); err == nil {
			t.Errorf("a storage of %s was left open", s.Name())
		}
	}
	if commits < 20 {
		t.Errorf("only %d commits", commits)
	}
	for _, in := range w.Record().InSync {
		disk := w.Disks[in[1]-'1'].Another("check")
		for id, last := range acknowledged {
			rev, err := disk.LoadBefore(t.Context(), id, raidstorage.MaxTID)
			var n int
			if _, scanErr := fmt.Sscan(string(rev.Data), &n); err != nil || scanErr != nil || n < last {
				t.Errorf("%s has %q of %v, and %d was acknowledged (%v)", in, rev.Data, id, last, err)
			}
		}
	}
}
