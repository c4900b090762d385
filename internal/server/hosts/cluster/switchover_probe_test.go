package cluster_test

import (
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/testkit/clustertest"
)

func TestHangingProbeOfASwitchoverDelaysNoShutdown(t *testing.T) {
	simulate(t, func(w *simulation) {
		one := w.host("one")
		one.awaitRole(cluster.Leads, 5*time.Second)
		w.host("two").awaitRole(cluster.StandsBy, 5*time.Second)
		w.advance(2 * time.Second) // until host one has seen it
		one.lock.On(func(call string) clustertest.Fault {
			return clustertest.Fault{Fails: call == "Describe", Hangs: call == "Describe"}
		})
		refused := make(chan error)
		go func() { refused <- one.HandOver(w.Context(), "two") }()
		w.advance(10 * time.Millisecond)
		one.lock.On(nil)

		stopped := time.Now()
		one.end()
		<-one.done
		if took := time.Since(stopped); took > time.Second {
			w.Errorf("the shutdown took %v", took)
		}
		if err := <-refused; err == nil {
			w.Error("the switchover has succeeded")
		}
	})
}
