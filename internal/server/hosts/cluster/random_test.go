package cluster_test

import (
	"context"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/testkit/clustertest"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
)

// TestPropertyTerms runs random histories in which three hosts crash, hang, are asked to hand over,
// and lose the leader lock, its replies or the backend, which also restarts. No term may write
// after a later one was confirmed on the backend. No host may claim to have the latest state after
// another has taken over. In the end, exactly one host leads.
func TestPropertyTerms(t *testing.T) {
	t.Parallel()
	count, first := seeded.Histories(t, "RAIDSTORAGE_TERMS", 20)
	terms := 0
	for seed := first; seed < first+count && !t.Failed(); seed++ {
		synctest.Test(t, func(t *testing.T) {
			w := &simulation{T: t, lock: clustertest.New(lease), start: time.Now(), quiet: true}
			h := &history{simulation: w, random: rand.New(rand.NewPCG(seed, 0)), begun: make(map[uint64]time.Time)}
			h.play()
			terms += len(h.begun)
			if t.Failed() {
				t.Logf("RAIDSTORAGE_FIRST=%d RAIDSTORAGE_TERMS=1", seed)
			}
		})
	}
	if terms < int(count)*2 {
		t.Errorf("%d histories have %d terms only", count, terms)
	}
}

type history struct {
	*simulation
	random *rand.Rand
	hosts  []*host

	mu    sync.Mutex // guards begun
	begun map[uint64]time.Time
}

var names = []string{"one", "two", "three"}

func (h *history) play() {
	for _, name := range names {
		h.hosts = append(h.hosts, h.newHost(name))
	}
	ctx, stop := context.WithCancel(h.Context())
	var watching sync.WaitGroup
	watching.Go(func() { h.watch(ctx) })
	for n := range 2 * len(names) { // two clients per host
		i := n % len(names)
		random := rand.New(rand.NewPCG(h.random.Uint64(), 0))
		watching.Go(func() { h.checkFreshness(ctx, i, random) })
	}
	for range 30 {
		h.randomEvent()
		h.advance(time.Duration(h.random.IntN(4000)) * time.Millisecond)
	}
	h.heal()
	h.advance(45 * time.Second) // longer than the maximum backoff
	leads := 0
	for _, one := range h.hosts {
		switch s := one.Status(); s.Role {
		case cluster.Leads:
			leads++
		case cluster.StandsBy:
		default:
			h.Errorf("%s ends as %+v", one.name, s)
		}
	}
	if leads != 1 {
		h.Errorf("%d hosts lead in the end", leads)
	}
	stop()
	watching.Wait()
}

// newHost starts a host whose replies from the leader lock are sometimes slow.
func (h *history) newHost(name string) *host {
	one := h.host(name)
	var mu sync.Mutex
	random := rand.New(rand.NewPCG(h.random.Uint64(), 0))
	one.set(func(x *host) {
		x.slow = func() time.Duration {
			mu.Lock()
			defer mu.Unlock()
			return time.Duration(random.IntN(4)/3*random.IntN(1500)) * time.Millisecond
		}
	})
	return one
}

// at returns the current host i. A restart replaces it.
func (h *history) at(i int) *host {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.hosts[i]
}

// randomEvent injects or clears one fault.
func (h *history) randomEvent() {
	i := h.random.IntN(len(h.hosts))
	one := h.at(i)
	switch h.random.IntN(11) {
	case 0: // a partition from the leader lock, and possibly from the backend
		one.partition()
		if h.random.IntN(2) == 0 {
			h.isolate(one.name)
		}
	case 1:
		one.lock.On(clustertest.Always(clustertest.Fault{Fails: true}))
	case 2: // some replies are lost, others are slow
		random := rand.New(rand.NewPCG(h.random.Uint64(), 0))
		one.lock.On(func(string) clustertest.Fault {
			return clustertest.Fault{Lost: random.IntN(3) == 0, Delay: time.Duration(random.IntN(2000)) * time.Millisecond}
		})
	case 3, 4:
		one.lock.On(nil)
	case 5:
		if h.random.IntN(2) == 0 {
			one.crash()
		} else {
			one.end()
			<-one.done
		}
		next := h.newHost(one.name)
		h.mu.Lock()
		h.hosts[i] = next
		h.mu.Unlock()
	case 6:
		h.isolate(one.name)
	case 7: // the backend restarts and forgets the term
		h.backend.restart()
		h.backend.restrictTo(nil)
	case 8, 9: // the server's locks block for a while
		hangs := make(chan struct{})
		one.set(func(x *host) { x.hangs = hangs })
		time.AfterFunc(time.Duration(h.random.IntN(10000))*time.Millisecond, func() { close(hangs) })
	case 10:
		one.set(func(x *host) { x.grace = time.Duration(h.random.IntN(3000)) * time.Millisecond })
		ctx, cancel := context.WithTimeout(h.Context(), time.Second)
		defer cancel()
		_ = one.HandOver(ctx, names[h.random.IntN(len(names))]) // fails unless it is the leader
	}
}

// isolate cuts one host off from the backend.
func (h *history) isolate(name string) {
	h.backend.restrictTo(func(host string) bool { return host != name })
}

func (h *history) heal() {
	h.backend.restrictTo(nil)
	for i := range h.hosts {
		h.at(i).lock.On(nil)
	}
}

// watch records when terms start, and checks that two hosts never hold the lease at once.
func (h *history) watch(ctx context.Context) {
	for ctx.Err() == nil {
		last, err := h.lock.Last(ctx)
		if err != nil {
			return
		}
		holders := 0
		h.mu.Lock()
		h.begun[last.Term] = last.Led
		for _, one := range h.hosts {
			if one.Status().LeaseLeft > 0 {
				holders++
			}
		}
		h.mu.Unlock()
		if holders > 1 {
			h.Errorf("%d hosts have the lease in term %d", holders, last.Term)
		}
		h.advance(50 * time.Millisecond)
	}
}

// checkFreshness repeatedly asks a host whether it has the latest state, and checks the answer.
func (h *history) checkFreshness(ctx context.Context, i int, random *rand.Rand) {
	for ctx.Err() == nil {
		h.advance(time.Duration(1+random.IntN(300)) * time.Millisecond)
		t := h.at(i).lastTenure()
		if t == nil {
			continue
		}
		from := time.Now()
		if err := t.Fresh(ctx); err != nil {
			continue
		}
		h.mu.Lock()
		for term, begun := range h.begun {
			if term > t.Number() && begun.Before(from) {
				h.Errorf("%s is sure to lead in term %d at %v, and term %d has begun at %v",
					names[i], t.Number(), from.Sub(h.start), term, begun.Sub(h.start))
			}
		}
		h.mu.Unlock()
	}
}
