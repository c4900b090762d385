package cluster_test

import (
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
)

// The other hosts follow the stored digest, so it must not change before the commit point.
func TestRepeatedTermKeepsItsDigestUntilTheNextOneBegins(t *testing.T) {
	simulate(t, func(w *simulation) {
		one := w.host("one")
		one.awaitRole(cluster.Leads, 5*time.Second)
		var tenure *cluster.Tenure
		one.set(func(h *host) { h.grace, tenure = 3*lease, h.tenure })
		err := tenure.Repeat(w.Context(), func() {
			one.set(func(h *host) { h.about.Config = "b" })
		})
		if err != nil {
			w.Fatal(err)
		}
		for _, want := range []string{"a", "b"} { // the first while the term ends
			w.advance(2 * lease)
			if last, err := w.lock.Last(w.Context()); err != nil || last.Config != want {
				w.Errorf("term %d has the digest %q, want %q: %v", last.Term, last.Config, want, err)
			}
		}
	})
}
