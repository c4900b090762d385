package histories_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/storage"
)

// In these histories, clients commit to two mirrors in one transaction, with a pause between the
// phases. Meanwhile an operator packs, disables and recovers, and either the membership store or
// one disk fails. No second phase may fail, nothing may deadlock, and each log must be serializable.

const preparedObjects = 12

// preparedMirror is one of the two mirrors.
type preparedMirror struct {
	*mirrorfixture.World
	m     *raidstorage.Mirror
	disks []*mirrorfixture.Disk // nil if the backends can pack instead

	mu        sync.Mutex // guards committed
	committed map[raidstorage.TID][]storage.Plan
}

func newPreparedMirror(t *testing.T, seed uint64, pipelined bool) *preparedMirror {
	p := &preparedMirror{World: mirrorfixture.NewWorld(t, 3), committed: make(map[raidstorage.TID][]storage.Plan)}
	for i, disk := range p.Disks {
		p.Config.Backends[i].Open = func(context.Context) (raidstorage.Storage, error) { return disk.Another(disk.Name()), nil }
		if pipelined {
			p.disks = append(p.disks, mirrorfixture.NewDisk(disk.Name(), seed+uint64(i)))
			p.Config.Backends[i].Open = p.disks[i].Open
		}
	}
	p.m = p.Start()
	for oid := range raidstorage.OID(preparedObjects) {
		p.committed[p.MustCommit(p.m, oid, "first")] = []storage.Plan{{OID: oid}}
	}
	return p
}

// participant is a transaction of one mirror, after the first phase.
type participant struct {
	storage.PrepareTxn
	p        *preparedMirror
	plans    []storage.Plan
	prepared bool
}

func (p *preparedMirror) firstPhase(ctx context.Context, rng *rand.Rand) (participant, error) {
	txn, err := p.m.Begin(ctx, raidstorage.Meta{})
	if err != nil {
		p.T.Fatal(err)
	}
	x := participant{PrepareTxn: txn.(storage.PrepareTxn), p: p}
	for i, n := range rng.Perm(preparedObjects)[:1+rng.IntN(3)] {
		oid := raidstorage.OID(n)
		rev, err := p.m.LoadBefore(ctx, oid, raidstorage.MaxTID)
		switch x.plans = append(x.plans, storage.Plan{OID: oid, Serial: rev.Serial, Check: i > 0}); {
		case err != nil:
		case i > 0:
			err = x.CheckCurrent(ctx, oid, rev.Serial)
		default:
			err = x.Store(ctx, oid, rev.Serial, []byte("x"))
		}
		if err != nil {
			return x, err
		}
	}
	if rng.IntN(8) > 0 {
		x.prepared, err = x.Prepare(ctx)
	}
	if err == nil && !x.prepared {
		_, err = x.Vote(ctx)
	}
	return x, err
}

func (x participant) secondPhase(ctx context.Context) error {
	if x.prepared {
		if _, err := x.Vote(ctx); err != nil {
			return err
		}
	}
	tid, err := x.Finish(ctx)
	x.p.mu.Lock()
	defer x.p.mu.Unlock()
	x.p.committed[tid] = x.plans
	return err
}

// commitToBoth runs one transaction, and returns how many of its parts committed after a prepare.
func commitToBoth(t *testing.T, rng *rand.Rand, mirrors []*preparedMirror) (prepared int64) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Hour) // ends a deadlock
	defer cancel()
	var parts []participant
	for _, p := range mirrors {
		x, err := p.firstPhase(ctx, rng)
		defer x.Abort(ctx)
		if ctx.Err() != nil {
			t.Error("deadlock")
		}
		if err != nil {
			return 0
		}
		parts = append(parts, x)
		time.Sleep(time.Duration(rng.IntN(3000)) * time.Microsecond)
	}
	switch rng.IntN(40) {
	case 0:
		time.Sleep(20 * time.Second) // longer than a reservation of tids
	case 1, 2, 3:
		return 0
	}
	for i, x := range parts {
		if err := x.secondPhase(ctx); err != nil {
			t.Errorf("second phase in mirror %d (prepared: %v): %v", i, x.prepared, err)
		}
		if x.prepared {
			prepared++
		}
	}
	return prepared
}

// operate disturbs p. Operations may fail.
func (p *preparedMirror) operate(ctx context.Context, rng *rand.Rand) {
	if p.disks != nil && rng.IntN(2) == 0 {
		time.Sleep(time.Duration(rng.IntN(100)) * time.Millisecond)
		p.disks[rng.IntN(3)].Fail(false)
		return
	}
	for range 6 {
		time.Sleep(time.Duration(rng.IntN(40)) * time.Millisecond)
		switch name := mirrorfixture.Name(rng.IntN(3)); rng.IntN(4) {
		case 0:
			_ = p.m.Pack(ctx, raidstorage.PackOptions{Through: raidstorage.TIDFromTime(time.Now())})
		case 1:
			_ = errors.Join(p.m.Disable(ctx, name, "a test"), p.m.Recover(ctx, name))
		case 2:
			p.Register.Cut()
		case 3:
			p.Register.Renew()
		}
	}
}

// checkSerializable replays the commits in the order of their tids.
func (p *preparedMirror) checkSerializable() error {
	current := make(map[raidstorage.OID]raidstorage.TID)
	for _, tid := range slices.Sorted(maps.Keys(p.committed)) {
		for _, plan := range p.committed[tid] {
			if current[plan.OID] != plan.Serial {
				return fmt.Errorf("%v committed with %+v, but the serial was %v", tid, plan, current[plan.OID])
			}
			if !plan.Check {
				current[plan.OID] = tid
			}
		}
	}
	return nil
}

func TestPreparedHistories(t *testing.T) {
	t.Parallel()
	count, first := seeded.Histories(t, "RAIDSTORAGE_PIPELINES", 25)
	if seed, ok := seeded.Env(t, "RAIDSTORAGE_SEED"); ok {
		count, first = 1, seed
	}
	var prepared atomic.Int64
	for seed := first; seed < first+count && !t.Failed(); seed++ {
		synctest.Test(t, func(t *testing.T) {
			defer func() {
				if t.Failed() {
					t.Logf("RAIDSTORAGE_SEED=%d", seed)
				}
			}()
			mirrors := []*preparedMirror{newPreparedMirror(t, seed, false), newPreparedMirror(t, seed, true)}
			var all sync.WaitGroup
			for n := range uint64(8) {
				rng := rand.New(rand.NewPCG(seed, n))
				all.Go(func() {
					if n < 2 {
						mirrors[n].operate(t.Context(), rng)
						return
					}
					for range 12 {
						prepared.Add(commitToBoth(t, rng, [][]*preparedMirror{mirrors, mirrors, mirrors[:1], mirrors[1:]}[rng.IntN(4)]))
					}
				})
			}
			all.Wait()
			for _, p := range mirrors {
				if err := p.checkSerializable(); err != nil {
					t.Error(err)
				}
			}
		})
	}
	if n := prepared.Load(); count > 1 && n < 5*int64(count) {
		t.Errorf("only %d prepared transactions committed in %d histories", n, count)
	}
}
