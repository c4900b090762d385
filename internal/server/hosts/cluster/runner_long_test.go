//go:build long

package cluster_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
)

// A standby assumes that it reaches every backend whose host is up. That may be wrong.
func TestHostsWithTooFewBackendsDoNotFlap(t *testing.T) {
	simulate(t, func(t *simulation) {
		var hosts []*host
		for _, name := range []string{"one", "two"} {
			var leads atomic.Bool
			hosts = append(hosts, t.host(name, func(c *cluster.Config) {
				about := c.Host()
				c.Host = func() cluster.Host {
					now := about
					if leads.Load() {
						now.Reaches = about.Reaches[:1]
					}
					return now
				}
				c.Lead = func(ctx context.Context, t *cluster.Tenure) error {
					leads.Store(true)
					defer leads.Store(false)
					t.Serving(cluster.Service{Commits: func() bool { return false }})
					<-ctx.Done()
					return nil
				}
			}))
		}
		t.advance(time.Hour)
		if n := hosts[0].Status().TakeOvers + hosts[1].Status().TakeOvers; n < 10 || n > 80 {
			t.Errorf("%d take-overs in an hour", n)
		}
	})
}
