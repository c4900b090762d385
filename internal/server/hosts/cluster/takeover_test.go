package cluster_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
	"github.com/zeoraid/raidstorage/internal/testkit/clustertest"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

const takeoverTimeout = time.Minute

// A takeover may have to scan a long file whose index is lost, or compare two long logs at a first
// start.
func TestSlowTakeoverContinues(t *testing.T) {
	const steps = 10
	db := memstorage.New("member")
	for oid := range raidstorage.OID(steps) {
		storagetest.Commit(t, db, map[raidstorage.OID]string{oid: "one"})
	}
	for name, step := range map[string]func(ctx context.Context, pause func()) error{
		"signs": func(ctx context.Context, pause func()) error {
			for range steps {
				pause()
				raidstorage.StillOpening(ctx)
			}
			return nil
		},
		"a log that is read": func(ctx context.Context, pause func()) error {
			l := remote.NewExporter(func(context.Context) (raidstorage.Storage, error) { return db.Another("exported"), nil })
			defer l.Close()
			s, err := l.Export(ctx, 1)
			if err != nil {
				return err
			}
			for _, err := range s.Iterate(ctx, 1, raidstorage.MaxTID) {
				if err != nil {
					return err
				}
				pause()
			}
			return nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *simulation) {
				one := t.host("one", func(c *cluster.Config) {
					lead := c.Lead
					c.Lead = func(ctx context.Context, n *cluster.Tenure) error {
						if err := step(ctx, func() { t.advance(takeoverTimeout / 2) }); err != nil {
							return err
						}
						return lead(ctx, n)
					}
				})
				t.advance(time.Second)
				t.host("two")
				one.awaitRole(cluster.Leads, steps*takeoverTimeout)
				if term := one.Status().Leader.Term; term != 1 {
					t.Errorf("host one leads in term %d after a slow takeover, want 1", term)
				}
			})
		})
	}
}

// A host whose takeover has stalled yields to a newly started host. If it is alone, it retries
// soon.
func TestStalledHostDefersToOthers(t *testing.T) {
	simulate(t, func(t *simulation) {
		var mu sync.Mutex // guards begun
		var begun []time.Time
		attempts := func() []time.Time {
			mu.Lock()
			defer mu.Unlock()
			return slices.Clone(begun)
		}
		one := t.host("one", func(c *cluster.Config) {
			c.Lead = func(ctx context.Context, n *cluster.Tenure) error {
				mu.Lock()
				begun = append(begun, time.Now())
				mu.Unlock()
				<-ctx.Done()
				return ctx.Err()
			}
		})
		t.advance(2*takeoverTimeout + 10*time.Second)
		if at := attempts(); len(at) != 3 || at[2].Sub(at[1]) > takeoverTimeout+5*time.Second {
			t.Errorf("alone it tried at %v", at)
		}
		two := t.host("two")
		two.lock.On(func(call string) clustertest.Fault { return clustertest.Fault{Fails: call == "Last"} })
		t.advance(takeoverTimeout)
		if s := one.Status(); s.Role != cluster.NoLeader || !strings.Contains(s.Reason, "stalled: no progress for 1m0s") {
			t.Errorf("one %+v", s)
		}
		two.lock.On(nil) // it polls again after a few seconds
		two.awaitRole(cluster.Leads, 5*time.Second)
		if at := attempts(); len(at) != 3 {
			t.Errorf("one tried at %v, the last time while two was about to", at)
		}
	})
}

// Only one backend had a large transaction when the last leader crashed. Copying it takes longer
// than a host waits for progress.
func TestATakeOverMayCopyALargeTransaction(t *testing.T) {
	simulate(t, func(t *simulation) {
		dbs := []*memstorage.Storage{memstorage.New("b1"), memstorage.New("b2")}
		register := new(raidstorage.MemoryRegister)
		config := func(open func(i int) func(context.Context) (raidstorage.Storage, error)) raidstorage.Config {
			cfg := raidstorage.Config{Name: "m", Membership: register}
			for i := range dbs {
				cfg.Backends = append(cfg.Backends, raidstorage.Backend{Name: fmt.Sprintf("b%d", i+1), Open: open(i)})
			}
			return cfg
		}
		m, err := raidstorage.Open(t.Context(), config(func(i int) func(context.Context) (raidstorage.Storage, error) {
			return func(context.Context) (raidstorage.Storage, error) { return dbs[i].Another("x"), nil }
		}))
		if err != nil {
			t.Fatal(err)
		}
		storagetest.Commit(t, m, map[raidstorage.OID]string{0: "root"})
		if err := m.Close(); err != nil {
			t.Fatal(err)
		}
		large := make(map[raidstorage.OID]string)
		for oid := range raidstorage.OID(1000) {
			large[oid+10] = "one of many"
		}
		storagetest.Commit(t, dbs[0], large)

		var attempts atomic.Int32
		one := t.host("one", func(c *cluster.Config) {
			lead := c.Lead
			c.Lead = func(ctx context.Context, n *cluster.Tenure) error {
				attempts.Add(1)
				m, err := raidstorage.Open(ctx, config(func(i int) func(context.Context) (raidstorage.Storage, error) {
					return func(ctx context.Context) (raidstorage.Storage, error) {
						f := storagetest.Faulty(dbs[i].Another("x"))
						f.Inject(storagetest.Fault{Call: storagetest.CallRestore, Kind: storagetest.Observe, Delay: 100 * time.Millisecond})
						l := remote.NewExporter(func(context.Context) (raidstorage.Storage, error) { return f, nil })
						return l.Export(ctx, n.Number())
					}
				}))
				if err != nil {
					return err
				}
				defer m.Close()
				return lead(ctx, n)
			}
		})
		t.advance(2 * time.Minute)
		if one.Status().Role != cluster.Leads || attempts.Load() != 1 {
			t.Errorf("after %d attempts: %v", attempts.Load(), one.Status().Role)
		}
	})
}
