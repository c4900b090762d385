//go:build long

package zeoserver_test

import (
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// TestRandomOrder runs random writers and readers. On each connection, tids must increase, and no
// revision may be reported as current after its invalidation.
func TestRandomOrder(t *testing.T) {
	t.Parallel()
	const seed, objects, writers, commits = 20261125, 5, 3, 60
	t.Logf("seed %d", seed)
	withSyncAndAsyncLoads(t, func(t *testing.T, s *stallStorage, srv *server) {
		setup := srv.connect(t)
		var all []write
		for o := range uint64(objects) {
			all = append(all, write{o + 1, 0, "start"})
		}
		start := setup.commit(all...)
		var group sync.WaitGroup
		done := make(chan struct{})
		for n := range 3 {
			c := srv.connect(t)
			group.Go(func() { c.watch(n, objects, start, done) })
		}
		var work sync.WaitGroup
		for n := range writers {
			c := srv.connect(t)
			work.Go(func() {
				random := rand.New(rand.NewPCG(seed, uint64(n)))
				for i := range commits {
					c.changeOne(random, objects, fmt.Sprint(n, i))
				}
			})
		}
		work.Wait()
		close(done)
		group.Wait()
	})
}

// changeOne commits a change of one object, or fails with a conflict.
func (c *client) changeOne(random *rand.Rand, objects int, text string) {
	o := uint64(random.IntN(objects) + 1)
	_, serial, _ := c.load(o, storage.MaxTID)
	c.lastID++
	txn := 1000 + c.lastID
	c.stage(txn, write{o, serial, text})
	if _, e := c.call("vote", number(txn)); e != nil {
		if e.Class != zeowire.ClassConflict {
			c.t.Errorf("vote: %v", e)
		}
		return
	}
	c.must("tpc_finish", number(txn))
}

// watch loads continuously and checks the replies and invalidations.
func (c *client) watch(n, objects int, last storage.TID, done chan struct{}) {
	random := rand.New(rand.NewPCG(7, uint64(n)))
	ended := make(map[uint64]storage.TID)
	asked := make(map[zeowire.ID]uint64)
	for range 16 {
		o := uint64(random.IntN(objects) + 1)
		asked[c.begin("loadBefore", oid(o), tid(storage.MaxTID))] = o
	}
	for len(asked) > 0 {
		m := c.message()
		if m.Name == "invalidateTransaction" {
			got, oids := invalidationOf(c.t, m)
			if got <= last {
				c.t.Errorf("tid %v after %v", got, last)
			}
			last = got
			for _, o := range oids {
				ended[o] = got
			}
			continue
		}
		o := asked[m.ID]
		delete(asked, m.ID)
		if _, serial, end := revision(c.t, m.Args); end == 0 && serial < ended[o] {
			c.t.Errorf("object %d of %v is called current after %v ended it", o, serial, ended[o])
		}
		select {
		case <-done:
		default:
			o := uint64(random.IntN(objects) + 1)
			asked[c.begin("loadBefore", oid(o), tid(storage.MaxTID))] = o
		}
	}
}
