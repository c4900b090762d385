package door

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoclient"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// Without rule W19: One storage stays closed after a failed restore, and a proxy serves none of the others.
func TestSuspendedStorageKeepsTheClientsOfAnother(t *testing.T) {
	for name, cache := range map[string]int64{"relay": 0, "cache": 1 << 20} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(w *fakeNetwork) {
				t := w.t
				one, _ := w.serve("one:1", zeoserver.Config{MaxConnections: 40,
					Storages: map[string]storage.Storage{"blog": &memstorage.Storage{}, "shop": &memstorage.Storage{}}})
				var dials atomic.Int32
				dial := func(ctx context.Context, network, address string) (net.Conn, error) {
					dials.Add(1)
					return w.dial(ctx, network, address)
				}
				connect := func(proxy, name string) *zeoclient.Storage {
					c, err := zeoclient.Open(t.Context(), zeoclient.Options{Addresses: []string{proxy}, Storage: name, Dial: dial})
					if err != nil {
						t.Fatalf("connect to the %s through %s: %v", name, proxy, err)
					}
					t.Cleanup(func() { c.Close() })
					return c
				}
				opts := Options{Servers: []string{"one:1"}, CacheBytes: cache}
				w.openAt("early:1", opts)
				shop := connect("early:1", "shop")
				if err := one.server.Suspend(t.Context(), "blog"); err != nil {
					t.Fatal(err)
				}
				w.openAt("late:1", opts)
				time.Sleep(3 * time.Minute)
				synctest.Wait()
				late := connect("late:1", "shop")
				storagetest.Commit(t, late, map[storage.OID]string{1: "order"})
				late.Close()
				if err := one.server.Resume("blog", &memstorage.Storage{}); err != nil {
					t.Fatal(err)
				}
				storagetest.Commit(t, connect("early:1", "blog"), map[storage.OID]string{1: "post"})
				storagetest.Commit(t, shop, map[storage.OID]string{2: "order"})
				if n := dials.Load(); n != 3 {
					t.Errorf("3 clients have connected %d times", n)
				}
			})
		})
	}
}
