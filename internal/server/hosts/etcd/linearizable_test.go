//go:build interop

package etcd_test

import (
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/hosts/etcd"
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

// Each client prefers another member of a three-member etcd. Proxies drop some responses, so that
// clients repeat requests that have taken effect, on the next member.
//
// Without rule H1: Two hosts lead in the same term and cannot be distinguished. One serves without
// the commits that the other acknowledged.
func TestLockAndStoreAreLinearizable(t *testing.T) {
	t.Parallel()
	var mu sync.Mutex
	random := rand.New(rand.NewPCG(1, 0))
	var endpoints []string
	for _, n := range startNodes(t, 3) {
		endpoints = append(endpoints, lossyProxy(t, n, func(string) bool {
			mu.Lock()
			defer mu.Unlock()
			return random.IntN(6) == 0
		}))
	}
	endpoints = append(endpoints, endpoints...)
	lineartest.Check(t, 8, linearizable, func(seed uint64) lineartest.History {
		var handles []cluster.Election
		for i := range 4 {
			handles = append(handles, open(t, etcd.Options{Endpoints: endpoints[i : i+3], Cluster: fmt.Sprint(seed), Lease: time.Hour}))
		}
		return lineartest.RecordLock(t.Context(), seed, handles)
	})
}
