//go:build long

package cluster_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
)

// A system call on a hanging disk does not return, even if the context is canceled.
func TestHungTakeoverReleasesTheLock(t *testing.T) {
	for name, test := range map[string]struct {
		tells  bool // Lead reports that it hangs
		within time.Duration
	}{
		"the takeover times out": {within: takeoverTimeout + 2*time.Second},
		"Lead reports the hang":  {tells: true, within: 2 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *simulation) {
				disk := make(chan struct{})
				var attempts atomic.Int32
				answers := sync.OnceFunc(func() { close(disk) })
				defer answers()
				one := t.host("one", func(c *cluster.Config) {
					lead := c.Lead
					c.Lead = func(ctx context.Context, n *cluster.Tenure) error {
						if attempts.Add(1) > 1 {
							return lead(ctx, n)
						}
						if test.tells {
							n.Notice(&cluster.StalledError{Reason: "the disk hangs"})
						}
						<-disk
						n.Serving(cluster.Service{}) // it has not checked its context yet
						return ctx.Err()
					}
				})
				t.advance(lease / 10)
				two := t.host("two")
				two.awaitRole(cluster.Leads, test.within)
				t.advance(10 * time.Minute)
				if s := one.Status(); s.Role != cluster.StandsBy || s.Leader.Name != "two" || attempts.Load() != 1 {
					t.Errorf("after %d attempts one %+v", attempts.Load(), s)
				}
				answers()
				t.advance(time.Minute)
				if s := one.Status(); s.Role != cluster.StandsBy || s.TakeOvers != 0 {
					t.Errorf("one, whose disk is back, %+v", s)
				}
				two.crash()
				one.awaitRole(cluster.Leads, lease+time.Second)
			})
		})
	}
}
