package door

import (
	"context"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoclient"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// connect opens a ZEO client of the proxy.
func (w *fakeNetwork) connect(readOnly bool) *zeoclient.Storage {
	w.t.Helper()
	c, err := zeoclient.Open(w.t.Context(), zeoclient.Options{Addresses: []string{"door:1"}, Storage: "main", ReadOnly: readOnly, Dial: w.dial})
	if err != nil {
		w.t.Fatalf("connect with read-only %v: %v", readOnly, err)
	}
	w.t.Cleanup(func() { c.Close() })
	return c
}

// withBothProxies runs a test without a cache, and with one.
func withBothProxies(t *testing.T, test func(w *fakeNetwork, cacheBytes int64)) {
	for name, cacheBytes := range map[string]int64{"relaying": 0, "caching": 1 << 20} {
		t.Run(name, func(t *testing.T) { bubble(t, func(w *fakeNetwork) { test(w, cacheBytes) }) })
	}
}

func TestWritersReachAWritableServerThatAnswersAfterAReadOnlyOne(t *testing.T) {
	withBothProxies(t, func(w *fakeNetwork, cacheBytes int64) {
		w.serve("reports:1", zeoserver.Config{ReadOnly: true})
		far, _ := w.serve("far:1", zeoserver.Config{})
		far.sleep()
		time.AfterFunc(time.Second, far.wake)
		w.openAt("door:1", Options{Servers: []string{"reports:1", "far:1"}, CacheBytes: cacheBytes})
		storagetest.Commit(w.t, w.connect(false), map[storage.OID]string{1: "order"})
	})
}

func TestAReadOnlyServerServesReadersUntilAWritableOneReturns(t *testing.T) {
	withBothProxies(t, func(w *fakeNetwork, cacheBytes int64) {
		w.serve("reports:1", zeoserver.Config{ReadOnly: true})
		w.openAt("door:1", Options{Servers: []string{"reports:1", "main:1"}, CacheBytes: cacheBytes})
		reader := w.connect(true)
		time.Sleep(time.Minute)
		synctest.Wait()
		if _, err := reader.LastTID(w.t.Context()); err != nil {
			w.t.Fatal(err)
		}
		reader.Close()
		w.serve("main:1", zeoserver.Config{})
		time.Sleep(2 * standbyDelay)
		synctest.Wait()
		storagetest.Commit(w.t, w.connect(false), map[storage.OID]string{1: "order"})
	})
}

// The gateway looks for the leader by itself, and takes the first that answers.
func TestACachingProxyPassesOverAReadOnlyServerThatIsNearer(t *testing.T) {
	bubble(t, func(w *fakeNetwork) {
		w.serve("reports:1", zeoserver.Config{ReadOnly: true})
		w.serve("main:1", zeoserver.Config{})
		dial := func(ctx context.Context, network, address string) (net.Conn, error) {
			if address == "main:1" {
				time.Sleep(50 * time.Millisecond)
			}
			return w.dial(ctx, network, address)
		}
		w.openAt("door:1", Options{Servers: []string{"reports:1", "main:1"}, CacheBytes: 1 << 20, dial: dial})
		storagetest.Commit(w.t, w.connect(false), map[storage.OID]string{1: "order"})
	})
}

// A caching proxy relays to standbys while it cannot reach the leader. Other caching proxies stand in for those.
func TestACachingProxyPrefersAWritableStandby(t *testing.T) {
	bubble(t, func(w *fakeNetwork) {
		w.serve("replica:1", zeoserver.Config{ReadOnly: true})
		w.serve("leader:1", zeoserver.Config{})
		w.openAt("reports:1", Options{Servers: []string{"replica:1"}, CacheBytes: 1 << 20})
		w.openAt("door:1", Options{Servers: []string{"reports:1", "standby:1"}, CacheBytes: 1 << 20})
		w.connect(true).Close()
		w.openAt("standby:1", Options{Servers: []string{"leader:1"}, CacheBytes: 1 << 20})
		time.Sleep(time.Minute)
		synctest.Wait()
		storagetest.Commit(w.t, w.connect(false), map[storage.OID]string{1: "order"})
	})
}
