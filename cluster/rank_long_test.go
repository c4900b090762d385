//go:build long

package cluster_test

import (
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/cluster"
)

// Without rule H17: Every upload fails although two hosts have space. A fault that follows the
// leader makes the leadership flap. Setting a priority during an upgrade disables failover.
func TestFaultyLeaderHandsOver(t *testing.T) {
	simulate(t, func(t *simulation) {
		one := t.host("one", priority(9))
		one.awaitRole(cluster.Leads, time.Second)
		two := t.host("two")
		t.host("never", announcing(neverLeading))
		t.advance(2 * time.Second)
		one.setFault("disk full for a moment")
		t.advance(3 * time.Second)
		one.setFault("")
		one.keepsLeading()

		two.setFault("disk full")
		one.setFault("disk full")
		one.keepsLeading() // no host is better
		two.setFault("")
		two.awaitRole(cluster.Leads, 10*time.Second)
		for name, want := range map[string]string{"one": "host one cannot serve clients: disk full", "never": "never to lead", "": "disk full"} {
			if err := two.HandOver(t.Context(), name); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("handover to %q: %v, want %q", name, err, want)
			}
		}
		one.setFault("")
		two.keepsLeading()
	})
}
