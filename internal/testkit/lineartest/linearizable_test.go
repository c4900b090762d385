package lineartest_test

import (
	"context"
	"math/rand/v2"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/testkit/clustertest"
	"github.com/zeoraid/raidstorage/internal/testkit/lineartest"
)

// linearizable reports whether some sequential order of the calls explains h.
func linearizable(h lineartest.History) bool {
	var ops []porcupine.Operation
	for _, op := range h {
		ops = append(ops, porcupine.Operation{Input: op.Input, Output: op.Output, Call: op.Call, Return: op.Return})
	}
	return porcupine.CheckOperations(porcupine.Model{
		Init: func() any { return lineartest.State{} },
		Step: func(state, in, out any) (bool, any) {
			return state.(lineartest.State).Step(in.(lineartest.Input), out.(lineartest.Output))
		},
	}, ops)
}

func TestMemoryRegisterIsLinearizable(t *testing.T) {
	t.Parallel()
	lineartest.Check(t, 100, linearizable, func(seed uint64) lineartest.History {
		return lineartest.RecordStore(t.Context(), seed, new(raidstorage.MemoryRegister))
	})
}

func TestFileRegisterIsLinearizable(t *testing.T) {
	t.Parallel()
	lineartest.Check(t, 10, linearizable, func(seed uint64) lineartest.History {
		store, err := raidstorage.OpenFileRegister(t.TempDir())
		if err != nil {
			t.Fatal(err)
		}
		defer store.Close()
		return lineartest.RecordStore(t.Context(), seed, store)
	})
}

// The lock also drops requests and replies, and executes some requests after their callers gave up.
func TestMemoryLockIsLinearizable(t *testing.T) {
	t.Parallel()
	lineartest.Check(t, 100, linearizable, func(seed uint64) lineartest.History {
		random := rand.New(rand.NewPCG(seed, 0))
		return lineartest.RecordLock(t.Context(), seed, handles(func(s *clustertest.Election) cluster.Election {
			random := rand.New(rand.NewPCG(random.Uint64(), 0))
			s.On(func(string) clustertest.Fault {
				n := random.IntN(40)
				return clustertest.Fault{Fails: n == 0, Lost: n == 1, Late: n == 2}
			})
			return lateLock{s}
		}))
	})
}

// handles returns four wrapped handles on a new in-memory lock.
func handles(wrap func(*clustertest.Election) cluster.Election) (all []cluster.Election) {
	lock := clustertest.New(time.Hour)
	for range 4 {
		all = append(all, wrap(lock.Another()))
	}
	return all
}

// lateLock executes its delayed requests before each call of Leader.
type lateLock struct{ *clustertest.Election }

func (l lateLock) Leader(ctx context.Context) (cluster.Leader, error) {
	l.Deliver()
	return l.Election.Leader(ctx)
}

func TestBrokenImplementationsAreRejected(t *testing.T) {
	t.Parallel()
	for name, record := range map[string]func(seed uint64) lineartest.History{
		"compare-and-swap is not atomic": func(seed uint64) lineartest.History {
			return lineartest.RecordStore(t.Context(), seed, new(racyStore))
		},
		"reads are stale": func(seed uint64) lineartest.History {
			return lineartest.RecordStore(t.Context(), seed, new(staleStore))
		},
		"a held lock is granted again": func(seed uint64) lineartest.History {
			return lineartest.RecordLock(t.Context(), seed, handles(func(s *clustertest.Election) cluster.Election { return stolenLock{s} }))
		},
		"the store does not fence earlier terms": func(seed uint64) lineartest.History {
			store := new(raidstorage.MemoryRegister)
			return lineartest.RecordLock(t.Context(), seed, handles(func(s *clustertest.Election) cluster.Election { return unfencedLock{s, store} }))
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			for seed := range uint64(10000) {
				if !linearizable(record(seed)) {
					t.Logf("rejected with seed %d", seed)
					return
				}
			}
			t.Error("all histories were accepted")
		})
	}
}

// racyStore compares and stores in two steps. Without concurrent calls it is correct.
type racyStore struct {
	raidstorage.MemoryRegister
	mu     sync.Mutex // guards record
	record raidstorage.Membership
}

func (s *racyStore) Load(context.Context) (raidstorage.Membership, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.record, nil
}

func (s *racyStore) CompareAndSet(ctx context.Context, next raidstorage.Membership) error {
	if have, _ := s.Load(ctx); have.Epoch != next.Epoch-1 {
		return &raidstorage.EpochError{Want: next.Epoch - 1, Have: have.Epoch}
	}
	runtime.Gosched()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.record = next
	return nil
}

// staleStore answers each Load with the record that the previous one read, like a lagging replica.
type staleStore struct {
	raidstorage.MemoryRegister
	cached atomic.Pointer[raidstorage.Membership]
}

func (s *staleStore) Load(ctx context.Context) (raidstorage.Membership, error) {
	m, err := s.MemoryRegister.Load(ctx)
	if previous := s.cached.Swap(&m); previous != nil {
		return *previous, err
	}
	return m, err
}

// stolenLock evicts the leader for each host that wants the lock.
type stolenLock struct{ cluster.Election }

func (l stolenLock) Take(ctx context.Context, host cluster.Host, after uint64) (cluster.Term, error) {
	if leader, err := l.Leader(ctx); err == nil {
		_ = l.Free(ctx, leader.Host)
	}
	return l.Election.Take(ctx, host, after)
}

// unfencedLock gives all terms the same membership store.
type unfencedLock struct {
	cluster.Election
	store raidstorage.Register
}

func (l unfencedLock) Take(ctx context.Context, host cluster.Host, after uint64) (cluster.Term, error) {
	term, err := l.Election.Take(ctx, host, after)
	return unfencedTerm{term, l.store}, err
}

type unfencedTerm struct {
	cluster.Term
	store raidstorage.Register
}

func (t unfencedTerm) Register(string) raidstorage.Register { return t.store }
