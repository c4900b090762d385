package clustertest

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestInMemoryLeaderLockConforms(t *testing.T) {
	t.Parallel()
	Run(t, Fixture{Around: synctest.Test, Open: func(_ testing.TB, n int) []cluster.Election {
		first := New(3 * time.Second)
		elections := []cluster.Election{first}
		for len(elections) < n {
			elections = append(elections, first.Another())
		}
		return elections
	}})
}

func TestInMemoryMembershipStoreConforms(t *testing.T) {
	t.Parallel()
	storagetest.RunRegister(t, func(t testing.TB) raidstorage.Register {
		term, err := New(time.Hour).Take(t.Context(), cluster.Host{Name: "one"}, cluster.AnyTerm)
		if err != nil {
			t.Fatal(err)
		}
		return term.Register("main")
	})
}

// A partitioned host loses its lease, and the other hosts are not affected.
func TestPartitionAffectsOnlyOneHost(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		one := New(3 * time.Second)
		two := one.Another()
		first, err := one.Take(ctx, cluster.Host{Name: "one"}, cluster.AnyTerm)
		if err != nil {
			t.Fatal(err)
		}
		one.On(Always(Fault{Fails: true, Hangs: true}))
		from := time.Now()
		if _, err := first.Renew(ctx); !errors.Is(err, ErrNoAnswer) || time.Since(from) != 3*time.Second {
			t.Errorf("cut off: got %v after %v", err, time.Since(from))
		}
		soon, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		if err := first.Confirm(soon); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("cut off, and a second to wait: got %v", err)
		}
		if _, err := two.Take(ctx, cluster.Host{Name: "two"}, cluster.AnyTerm); err != nil {
			t.Error(err)
		}
		one.On(nil)
		if err := first.Confirm(ctx); !isFenced(err) {
			t.Errorf("Confirm after the partition healed: got %v, want a *DeposedError", err)
		}
	})
}

func TestFaultsLoseRepliesAndDelayCalls(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		one := New(3 * time.Second)
		first, err := one.Take(ctx, cluster.Host{Name: "one"}, cluster.AnyTerm)
		if err != nil {
			t.Fatal(err)
		}
		r := first.Register("main")
		one.On(func(call string) Fault { return Fault{Lost: call == "CompareAndSet", Delay: time.Second} })
		from := time.Now()
		if err := r.CompareAndSet(ctx, raidstorage.Membership{Epoch: 1}); !errors.Is(err, ErrNoAnswer) {
			t.Errorf("got %v", err)
		}
		if m, err := r.Load(ctx); m.Epoch != 1 || err != nil || time.Since(from) != 2*time.Second {
			t.Errorf("after a lost answer and %v: %+v, %v", time.Since(from), m, err)
		}
		one.On(Always(Fault{Late: true}))
		if err := r.CompareAndSet(ctx, raidstorage.Membership{Epoch: 2}); !errors.Is(err, ErrNoAnswer) {
			t.Errorf("got %v", err)
		}
		one.On(nil)
		if m, err := r.Load(ctx); m.Epoch != 1 || err != nil {
			t.Errorf("what is late is there: %+v, %v", m, err)
		}
		if errs := one.Deliver(); len(errs) != 1 || errs[0] != nil {
			t.Errorf("delivered: %v", errs)
		}
		if m, err := r.Load(ctx); m.Epoch != 2 || err != nil {
			t.Errorf("what was late is not there: %+v, %v", m, err)
		}
	})
}
