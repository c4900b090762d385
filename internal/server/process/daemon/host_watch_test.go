package daemon

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/testkit/clustertest"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
)

func TestReturningHostIsResyncedWithoutBackoff(t *testing.T) {
	t.Parallel()
	returned := cluster.Host{Name: "two", Lends: []string{"1/b2"}, Since: time.Unix(2, 0), NeverLeads: true}
	restarted, faulty := returned, returned
	restarted.Since, faulty.Fault = time.Unix(1, 0), "disk full"
	for name, before := range map[string]cluster.Host{"the host was away": {Name: "other"}, "the host was restarted": restarted, "its fault is gone": faulty} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			synctest.Test(t, func(t *testing.T) {
				w := mirrorfixture.NewWorld(t, 2)
				w.Config.AutoRecover, w.Config.RetryMin = raidstorage.AutoRecoverOn, time.Hour
				m := w.Start()
				w.SetDown(true, "b2")
				w.Backend("b2").CutOff()
				w.MustCommit(m, 1, "x")

				election := clustertest.New(time.Minute)
				runner, err := cluster.New(cluster.Config{Election: election, StateDir: dir,
					Host: func() cluster.Host { return cluster.Host{Name: "one"} },
					Lead: func(ctx context.Context, _ *cluster.Tenure) error { <-ctx.Done(); return nil }})
				if err != nil {
					t.Fatal(err)
				}
				var group sync.WaitGroup
				defer group.Wait()
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				group.Go(func() { runner.Run(ctx) })
				group.Go(func() {
					h := &host{daemon: &daemon{Options: Options{Started: new(config.Config)}}, runner: runner}
					h.exports.current.Store(new(exportSet))
					h.watchHosts(ctx, &running.Opened{Mirrors: map[string]*raidstorage.Mirror{"1": m}})
				})
				attend := func(h cluster.Host) {
					for range 5 {
						if err := election.Attend(ctx, h); err != nil {
							t.Fatal(err)
						}
						time.Sleep(time.Second)
					}
				}
				attend(before)
				w.SetDown(false, "b2")
				attend(before)
				w.WantInSync("b1")
				attend(returned)
				w.WantInSync("b1", "b2")
				if warnings := m.Status().Warnings; len(warnings) > 0 {
					t.Errorf("warnings remain: %v", warnings)
				}
			})
		})
	}
}
