package gateway_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/internal/zeo/gatewayproto"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// Clients on all hosts and behind two caching proxies increment a few counters, so that different clients often commit identical
// data. Half of them write to a second storage in the same transaction. Meanwhile leaders die or step down, wires lose bytes and break, backends are dropped,
// and a third storage comes and goes.
// Everything that the clients saw is then compared with the final log. RAIDSTORAGE_GATEWAY_HISTORIES
// sets the number of histories.
func TestRandomHistories(t *testing.T) {
	t.Parallel()
	count, first := seeded.Histories(t, "RAIDSTORAGE_GATEWAY_HISTORIES", seeded.Size(1, 4))
	for seed := first; seed < first+count; seed++ {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			t.Parallel()
			h := &history{site: newSite(t, withThreeStorages)}
			h.toggleStorage(h.hosts[0], false) // a proxy that restarts expects the storages of its first start
			h.run(seed)
			h.verify()
		})
	}
}

const (
	counters         = 4
	faultsPerHistory = 12
)

type history struct {
	*site
	clock   atomic.Int64
	commits atomic.Int64

	mu        sync.Mutex
	attempts  []attempt
	streams   [][]storage.TID
	failovers [][2]int64 // when each began and ended
}

// attempt is one transaction of a client: a sync, a load and an increment.
type attempt struct {
	name           string
	oid            storage.OID
	before         storage.TID
	read           storage.Revision
	tid            storage.TID // if it was acknowledged
	unknown        bool        // the client was disconnected during the finish
	both           bool        // it also writes to the second storage
	failed         bool        // one of its finishes failed
	began, loaded  int64
	finishing, end int64
}

func (h *history) run(seed uint64) {
	setup, second := h.client(h.hosts[0]), h.clientOf(h.hosts[0], "2")
	for oid := range storage.OID(counters) {
		h.commit(setup, oid, "0")
		h.commit(second, oid, length(0))
	}
	ctx, stop := context.WithCancel(h.Context())
	var clients sync.WaitGroup
	defer clients.Wait()
	defer stop()
	fronts := append(slices.Clone(h.hosts), h.startProxy("proxy a"), h.startProxy("proxy b"))
	for i := range 2 * len(fronts) {
		clients.Go(func() {
			h.work(ctx, fronts[i/2], fmt.Sprint("client ", i), i%2 == 1, rand.New(rand.NewPCG(seed, uint64(i))))
		})
	}
	random := rand.New(rand.NewPCG(seed, 100))
	for range faultsPerHistory {
		done := h.commits.Load() + 5 + random.Int64N(10)
		h.await("commits resume", func() bool { return h.commits.Load() >= done || h.Failed() })
		h.fault(random)
	}
}

func (h *history) fault(random *rand.Rand) {
	leader := h.leader.Load().host
	other := h.hosts[(slices.Index(h.hosts, leader)+1+random.IntN(2))%3]
	lose := func() { // for a moment before the wires break
		switch random.IntN(4) {
		case 0:
			h.eachWire(func(w *wire) { w.requestsLost.Store(random.IntN(2) == 0) })
		case 1:
			h.eachWire(func(w *wire) { w.repliesLost.Store(random.IntN(2) == 0) })
		case 2:
			h.eachWire(func(w *wire) { w.loseAfter.Store(gatewayproto.MethodFinish) })
		}
		_ = backoff.Sleep(h.Context(), time.Duration(random.IntN(10))*time.Millisecond)
	}
	switch random.IntN(8) {
	case 0, 1:
		began := h.clock.Add(1)
		lose()
		h.failOver(other, nil)
		h.failovers = append(h.failovers, [2]int64{began, h.clock.Add(1)})
	case 2:
		if random.IntN(2) == 0 {
			lose()
			h.cut(func(*wire) bool { return true })
		}
		h.check(h.switchOver(h.Context(), other))
	case 3:
		lose()
		h.cut(func(*wire) bool { return true })
	case 4:
		h.cut(func(*wire) bool { return random.IntN(4) == 0 })
	case 5, 6:
		h.toggleStorage([]*host{leader, other}[random.IntN(2)], random.IntN(2) == 0)
		if front := h.hosts[random.IntN(3)]; random.IntN(2) == 0 { // otherwise the next fault meets the change
			h.awaitStorage(front, "3", len(h.storages) == 3)
		}
	default:
		m := h.mirror()
		if i := slices.IndexFunc(m.Status().Backends, func(b raidstorage.BackendStatus) bool { return b.State == raidstorage.StateDisabled }); i >= 0 {
			_ = m.Recover(h.Context(), h.hosts[i].name)
		} else {
			_ = m.Disable(h.Context(), other.name, "test") // it may be refused while another backend recovers
		}
	}
}

// toggleStorage adds or removes storage 3 in a new term of next. With early, the standbys adopt that beforehand.
func (h *history) toggleStorage(next *host, early bool) {
	if len(h.storages) == 3 {
		h.storages = []string{"1", "2"}
	} else {
		h.storages = []string{"1", "2", "3"}
	}
	adoptAll := func() {
		for _, host := range h.hosts {
			h.adopt(host)
		}
	}
	if early {
		adoptAll()
	}
	h.changeStorages(next, h.storages...)
	adoptAll()
}

func (h *history) work(ctx context.Context, at *host, name string, both bool, random *rand.Rand) {
	for n := 0; ctx.Err() == nil; {
		address := at.address.Load().(string)
		c, err := dial(address, "1", false)
		var second *client
		if both && err == nil {
			second, err = dial(address, "2", false)
		}
		think := func() { _ = backoff.Sleep(ctx, time.Duration(random.IntN(2000))*time.Microsecond) }
		for ; err == nil && ctx.Err() == nil; n++ {
			err = h.increment(c, second, think, attempt{name: fmt.Sprint(name, " #", n), oid: storage.OID(random.IntN(counters)), both: both})
			think()
		}
		if second != nil {
			second.close()
		}
		if c != nil {
			c.close()
			h.mu.Lock()
			h.streams = append(h.streams, c.tids)
			h.mu.Unlock()
		}
		if err != nil && !errors.Is(err, errDisconnected) {
			h.Errorf("%s of host %s: %v", name, at.name, err)
			return
		}
		_ = backoff.Sleep(ctx, 5*time.Millisecond)
	}
}

func (h *history) increment(c, second *client, think func(), a attempt) (err error) {
	a.began = h.clock.Add(1)
	if err = c.sync(); err != nil {
		return err
	}
	a.before = c.last() + 1
	if a.read, err = c.loadBefore(a.oid, a.before); err != nil {
		return err
	}
	a.loaded = h.clock.Add(1)
	defer func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.attempts = append(h.attempts, a)
	}()
	n, _ := strconv.Atoi(string(a.read.Data))
	c.stage(a.name, a.oid, a.read.Serial, strconv.Itoa(n+1))
	if err = c.vote(); err != nil {
		if e, ok := errors.AsType[*zeowire.Exception](err); ok && e.Class == zeowire.ClassConflict {
			return nil
		}
		return err
	}
	if a.both {
		think()
		if err = h.voteInSecond(second, a); err != nil {
			return err
		}
		think()
	}
	a.finishing = h.clock.Add(1)
	a.tid, err = c.finish()
	if a.unknown = err != nil; a.both && err == nil {
		think()
		_, err = second.finish()
	}
	if a.failed, a.end = err != nil, h.clock.Add(1); err == nil {
		h.commits.Add(1)
	}
	return err
}

// voteInSecond stores a Length that the transactions of other counters store too, so that they merge.
func (h *history) voteInSecond(c *client, a attempt) error {
	rev, err := c.load(a.oid % 2)
	if err != nil {
		return err
	}
	c.stage(a.name, a.oid%2, rev.Serial, length(0))
	return c.vote()
}

// failedOver reports whether a failover was in progress at some time in the interval.
func (h *history) failedOver(from, to int64) bool {
	return slices.ContainsFunc(h.failovers, func(f [2]int64) bool { return f[0] < to && from < f[1] })
}

// verifyVotes checks that transactions end as they could over a direct connection. Only a failover
// fails a finish, and only one during the finishes leaves a transaction in one storage.
func (h *history) verifyVotes(inFirst map[string][]storage.TID) {
	log, err := storagetest.Log(h.Context(), h.leader.Load().mirrors["2"])
	h.check(err)
	inSecond := make(map[string]int)
	for _, txn := range log {
		inSecond[string(txn.Description)]++
	}
	for _, a := range h.attempts {
		first, second := len(inFirst[a.name]), inSecond[a.name]
		switch {
		case a.failed && !h.failedOver(a.loaded, a.end):
			h.Errorf("%+v failed to finish without a failover", a)
		case a.both && second != first && (second > first || !a.failed || !h.failedOver(a.finishing, a.end)):
			h.Errorf("%+v is %d times in the first storage, and %d times in the second", a, first, second)
		}
	}
}

func (h *history) verify() {
	log, err := storagetest.Log(h.Context(), h.mirror())
	h.check(err)
	var tids []storage.TID
	byName := make(map[string][]storage.TID)
	for _, txn := range log {
		tids = append(tids, txn.TID)
		byName[string(txn.Description)] = append(byName[string(txn.Description)], txn.TID)
	}
	for _, stream := range h.streams {
		from := max(slices.Index(tids, stream[0]), 0)
		if want := tids[from:min(from+len(stream), len(tids))]; !slices.Equal(stream, want) {
			h.Errorf("a client was sent the tids\n%v, but the log has\n%v", stream, want)
		}
	}
	h.verifyVotes(byName)
	var ops []porcupine.Operation
	unknown := 0
	for _, a := range h.attempts {
		got := byName[a.name]
		if a.tid != 0 && !slices.Equal(got, []storage.TID{a.tid}) || a.tid == 0 && len(got) > 0 && !a.unknown || len(got) > 1 {
			h.Errorf("%+v was committed as %v", a, got)
		}
		want, err := h.mirror().LoadBefore(h.Context(), a.oid, a.before)
		if err != nil || want.Serial != a.read.Serial || a.read.Next != 0 && a.read.Next != want.Next {
			h.Errorf("%+v should have read %+v, %v", a, want, err)
		}
		n, _ := strconv.Atoi(string(a.read.Data))
		ops = append(ops, porcupine.Operation{Input: counterOp{a.oid, n, false}, Call: a.began, Return: a.loaded})
		if a.unknown {
			unknown++
			a.end = h.clock.Load() + 1
		}
		if len(got) > 0 {
			ops = append(ops, porcupine.Operation{Input: counterOp{a.oid, n, true}, Call: a.finishing, Return: a.end})
		}
	}
	h.Logf("%d commits, %d unknown outcomes, %d connections", h.commits.Load(), unknown, len(h.streams))
	if !porcupine.CheckOperations(counterModel(), ops) {
		h.Error("the history is not linearizable")
	}
}

// counterOp finds a counter at a value, and may increment it.
type counterOp struct {
	oid       storage.OID
	value     int
	increment bool
}

func counterModel() porcupine.Model {
	return porcupine.Model{
		Partition: func(ops []porcupine.Operation) [][]porcupine.Operation {
			parts := make([][]porcupine.Operation, counters)
			for _, op := range ops {
				oid := op.Input.(counterOp).oid
				parts[oid] = append(parts[oid], op)
			}
			return parts
		},
		Init: func() any { return 0 },
		Step: func(state, input, _ any) (bool, any) {
			op := input.(counterOp)
			if op.increment {
				return state == op.value, op.value + 1
			}
			return state == op.value, state
		},
	}
}
