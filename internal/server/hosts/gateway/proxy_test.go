package gateway_test

import (
	"context"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/hosts/gateway"
	"github.com/zeoraid/raidstorage/internal/zeo/gatewayproto"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoclient"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// startProxy runs a caching proxy of the site until the test ends. The result has only a name and an
// address.
func (s *site) startProxy(name string) *host {
	s.Helper()
	p := &host{name: name}
	cfg := gateway.Config{
		Timeout: time.Minute, ZEO: zeoserver.Config{Logger: s.logger.With("host", name)},
		Leaders: func() ([]string, error) { return []string{"one", "two", "three"}, nil },
		Client: zeoclient.Options{CacheBytes: 1 << 20, Dial: func(_ context.Context, _, to string) (net.Conn, error) {
			return s.connect(p, s.hosts[slices.IndexFunc(s.hosts, func(h *host) bool { return h.name == to })])
		}},
	}
	c, err := dial(s.leader.Load().host.address.Load().(string), gatewayproto.Prefix+"1", true)
	s.check(err)
	defer c.close()
	reply, err := c.call(gatewayproto.MethodSettings)
	s.check(err)
	var settings gatewayproto.Settings
	s.check(gatewayproto.Decode(reply, &settings))
	listeners, err := p.listen(s.Context())
	s.check(err)
	var server atomic.Pointer[zeoserver.Server]
	var running sync.WaitGroup
	s.Cleanup(func() {
		_ = listeners[0].Close()
		running.Wait()
	})
	running.Go(func() {
		for s.Context().Err() == nil {
			s.logger.Info("the proxy has stopped", "reason", gateway.RunProxy(s.Context(), cfg, settings, server.Store))
		}
	})
	running.Go(func() {
		for {
			nc, err := listeners[0].Accept()
			if err != nil {
				return
			}
			if current := server.Load(); current != nil {
				running.Go(func() { current.ServeConn(nc) })
			} else {
				_ = nc.Close()
			}
		}
	})
	s.await("the proxy serves", func() bool { return server.Load() != nil })
	return p
}

// Without rule W11: A restored server has discarded a cached revision. Or a restarted server
// allocates oids that clients still hold, and nothing has fenced a finish in its predecessor.
func TestAProxyKeepsItsClientsButNotItsCacheOverAFailover(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	first := s.commit(s.client(s.hosts[0]), 1, "old")
	c := s.client(s.startProxy("proxy"))
	s.wantData(c, 1, "old")
	s.failOver(s.hosts[1], func(m *raidstorage.Mirror) {
		storagetest.Transact(t, m, storage.Meta{}, func(txn storage.Txn) error { return txn.Store(t.Context(), 1, first, []byte("new")) })
	})
	s.wantData(c, 1, "new")
	s.commit(c, 1, "through the proxy")
	s.wantData(s.client(s.hosts[1]), 1, "through the proxy")
}

func TestAProxyForgetsWhatAPackHasRemoved(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	c := s.client(s.startProxy("proxy"))
	s.commit(c, 0, storagetest.Pickled("root"))
	s.commit(c, 1, storagetest.Pickled("garbage"))
	s.wantData(c, 1, storagetest.Pickled("garbage"))
	last := s.commit(c, 0, storagetest.Pickled("later"))
	s.check(s.mirror().Pack(t.Context(), storage.PackOptions{Through: last, GC: true}))
	s.await("the object is missing", func() bool {
		_, err := c.load(1)
		_, missing := err.(*zeowire.Exception)
		return missing
	})
}

// The pack leaves the leader's queue as the only source of the answer.
func TestANewProxyKnowsWhatAReturningClientHasMissed(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	direct := s.client(s.hosts[0])
	seen := s.commit(direct, 0, storagetest.Pickled("root"))
	s.commit(direct, 1, storagetest.Pickled("garbage"))
	last := s.commit(direct, 0, storagetest.Pickled("later"))
	s.check(s.mirror().Pack(t.Context(), storage.PackOptions{Through: last, GC: true}))
	got, err := s.client(s.startProxy("proxy")).call(zeowire.GetInvalidations, zeowire.TID(seen))
	if want := zeowire.Tuple(zeowire.TID(last), zeowire.List(zeowire.OID(0), zeowire.OID(1))); err != nil || !got.Equal(want) {
		t.Errorf("the invalidations are %v, %v; want %v", got, err, want)
	}
}
