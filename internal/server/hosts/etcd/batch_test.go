//go:build interop

package etcd_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/server/hosts/etcd"
	"github.com/zeoraid/raidstorage/storage"
)

// inBurst calls f for 100 mirrors at once, and returns the results by their numbers.
func inBurst(f func(number int, mirror string) error) []error {
	errs := make([]error, 100)
	begin := make(chan struct{})
	var burst sync.WaitGroup
	for i := range errs {
		burst.Go(func() {
			<-begin
			errs[i] = f(i, fmt.Sprint("site", i))
		})
	}
	close(begin)
	burst.Wait()
	return errs
}

func TestBurstOfManyMirrors(t *testing.T) {
	t.Parallel()
	var requests atomic.Int64
	var losing atomic.Bool
	through := lossyProxy(t, startNodes(t, 1)[0], func(string) bool { return requests.Add(1) <= 12 && losing.Load() })
	s := open(t, etcd.Options{Endpoints: []string{through}, Cluster: "main", Lease: time.Minute})
	term, ctx := take(t, s), t.Context()
	update := func(epoch uint64) func(int, string) error {
		return func(_ int, mirror string) error {
			return term.Register(mirror).CompareAndSet(ctx, raidstorage.Membership{Epoch: epoch, Reason: mirror})
		}
	}
	load := func(epoch uint64) func(int, string) error {
		return func(_ int, mirror string) error {
			m, err := term.Register(mirror).Load(ctx)
			if err == nil && (m.Epoch != epoch || m.Reason != mirror) {
				return fmt.Errorf("%s has epoch %d of %s, want epoch %d", mirror, m.Epoch, m.Reason, epoch)
			}
			return err
		}
	}
	confirm := func(int, string) error { return term.Confirm(ctx) }
	succeed := func(t *testing.T, steps ...func(int, string) error) {
		for _, step := range steps {
			if err := errors.Join(inBurst(step)...); err != nil {
				t.Fatal(err)
			}
		}
	}

	t.Run("takes few requests", func(t *testing.T) {
		requests.Store(0)
		succeed(t, confirm, update(1), load(1))
		if n := requests.Load(); n > 150 {
			t.Errorf("300 operations took %d requests", n)
		}
	})
	t.Run("survives lost replies", func(t *testing.T) {
		requests.Store(0)
		losing.Store(true)
		defer losing.Store(false)
		succeed(t, update(2), load(2))
	})
	t.Run("reserves once although replies are lost", func(t *testing.T) {
		reserve := func(above storage.OID) func(int, string) error {
			return func(_ int, mirror string) error {
				from, err := term.Register(mirror).Reserve(ctx, raidstorage.Marks{}, raidstorage.Marks{OID: 10})
				if err == nil && from.OID != above {
					return fmt.Errorf("%s has reserved above %v, want %v", mirror, from.OID, above)
				}
				return err
			}
		}
		succeed(t, reserve(0))
		requests.Store(0)
		losing.Store(true)
		defer losing.Store(false)
		succeed(t, reserve(10), reserve(20))
	})
	t.Run("rejects only the stale updates", func(t *testing.T) {
		errs := inBurst(func(i int, mirror string) error { return update(uint64(2+i%2))(i, mirror) })
		for i, err := range errs {
			if isStale := i%2 == 0; errtype.Is[*raidstorage.EpochError](err) != isStale || !isStale && err != nil {
				t.Errorf("mirror %d: %v", i, err)
			}
		}
		succeed(t, func(i int, mirror string) error { return load(uint64(2+i%2))(i, mirror) })
	})
	t.Run("has one winner for one record", func(t *testing.T) {
		won := 0
		for _, err := range inBurst(func(i int, _ string) error { return update(1)(i, "contested") }) {
			if err == nil {
				won++
			} else if !errtype.Is[*raidstorage.EpochError](err) {
				t.Error(err)
			}
		}
		if won != 1 {
			t.Errorf("%d updates have succeeded", won)
		}
	})
	t.Run("outlives callers that give up", func(t *testing.T) {
		succeed(t, func(i int, _ string) error {
			if i%10 == 0 {
				return term.Confirm(ctx)
			}
			brief, cancel := context.WithTimeout(ctx, 5*time.Millisecond)
			defer cancel()
			_ = term.Confirm(brief)
			return nil
		})
	})
	t.Run("is fenced by a later term", func(t *testing.T) {
		if err := term.Resign(ctx); err != nil {
			t.Fatal(err)
		}
		take(t, s)
		for i, err := range inBurst(confirm) {
			if !errtype.Is[*storage.DeposedError](err) {
				t.Errorf("confirmation %d: %v", i, err)
			}
		}
	})
}
