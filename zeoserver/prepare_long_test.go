//go:build long

package zeoserver_test

import (
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// Clients write to two storages in one transaction, as multi-database applications do. They vote in
// both, always in the same order, and then finish in both.
func TestCommitsToTwoStoragesDoNotWaitForEachOther(t *testing.T) {
	t.Parallel()
	const objects, clients, rounds = 6, 6, 150
	seed := seeded.Seed(t)
	names := []string{"1", "2"}
	srv := serve(t, zeoserver.Config{Storages: map[string]storage.Storage{"1": inMemory(t), "2": inMemory(t)}})
	connect := func() (all [2]*client) {
		for i, name := range names {
			all[i] = srv.dial(t, zeowire.Pickle)
			all[i].must("register", text(name), zeowire.Bool(false))
		}
		return all
	}
	for _, c := range connect() {
		for o := range uint64(objects) {
			c.commit(write{o + 1, 0, "x"})
		}
	}
	var work sync.WaitGroup
	var committed atomic.Int64
	for n := range clients {
		work.Go(func() {
			random := rand.New(rand.NewPCG(seed, uint64(n)))
			both := connect()
			alone := n%3 == 0 // always takes the exclusive lock
			for i := range rounds {
				txn := int64(1000*n + i + 1)
				for _, c := range both {
					o := uint64(1 + random.IntN(objects))
					_, serial, _ := c.load(o, storage.MaxTID)
					c.stage(txn, write{o, serial, "y"})
					if alone {
						c.queue("lastTransaction")
					}
				}
				voted := 0
				for _, c := range both {
					if _, e := c.call("vote", number(txn)); e != nil {
						break // a conflict
					}
					voted++
				}
				for _, c := range both {
					if voted == len(both) {
						c.must("tpc_finish", number(txn))
						committed.Add(1)
					} else {
						c.must("tpc_abort", number(txn))
					}
				}
			}
		})
	}
	work.Wait() // a deadlocked client fails after its timeout
	if committed.Load() < clients*rounds/10 {
		t.Errorf("only %d commits", committed.Load())
	}
}
