package gateway_test

import (
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/hosts/gateway"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestAPackTimeInTheFutureIsRefusedThroughAnyGateway(t *testing.T) {
	t.Parallel()
	nextYear := func() time.Time { return time.Now().AddDate(1, 0, 0) }
	s := newSite(t, func(cfg *gateway.Config) {
		if cfg.Client.Label == "three" { // it shares the clock of its client, so only the leader can refuse
			cfg.ZEO.Clock = nextYear
		}
	})
	clients := []*client{s.client(s.hosts[0]), s.client(s.hosts[1]), s.client(s.startProxy("proxy")), s.client(s.hosts[2])}
	first := s.commit(clients[0], 0, storagetest.Pickled("first"))
	s.commit(clients[0], 0, storagetest.Pickled("last"))
	for i, c := range clients {
		s.check(c.sync())
		for _, wait := range []bool{true, false} {
			_, err := c.call(zeowire.Pack, zeowire.Float(float64(nextYear().Unix())), zeowire.Bool(wait))
			if err == nil || !strings.Contains(err.Error(), "is in the future") {
				t.Errorf("client %d, wait %t: %v", i, wait, err)
			}
		}
	}
	hasFirst := func() bool {
		rev, err := s.mirror().LoadBefore(t.Context(), 0, first+1)
		return err == nil && rev.Serial == first
	}
	if !hasFirst() {
		t.Fatal("the history is gone")
	}
	_, err := clients[2].call(zeowire.Pack, zeowire.Float(float64(time.Now().Add(time.Minute).Unix())), zeowire.Bool(false))
	s.check(err)
	s.await("the pack to the present", func() bool { return !hasFirst() })
}

func TestClientsOfAnyGatewayGetTheSizeAfterTheLeadersOwnPack(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	clients := []*client{s.client(s.hosts[0]), s.client(s.hosts[1]), s.client(s.startProxy("proxy"))}
	s.commit(clients[0], 0, storagetest.Pickled("the first revision"))
	last := s.commit(clients[0], 0, storagetest.Pickled("last"))
	s.check(s.mirror().Pack(t.Context(), storage.PackOptions{Through: last, GC: true}))
	_, want, err := s.mirror().Size(t.Context())
	s.check(err)
	for _, c := range clients {
		s.await("the new size", func() bool { return c.size.Load() == want })
	}
}

func TestPackWithoutGCKeepsGarbageThroughAnyGateway(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	for i, c := range []*client{s.client(s.hosts[0]), s.client(s.hosts[1]), s.client(s.startProxy("proxy"))} {
		s.check(c.sync())
		old := s.commit(c, 0, storagetest.Pickled("old"))
		s.commit(c, 1, storagetest.Pickled("unreferenced"))
		s.commit(c, 0, storagetest.Pickled("new"))
		_, err := c.call(zeowire.PackWithoutGC, zeowire.Float(float64(time.Now().Add(time.Minute).Unix())))
		s.check(err)
		if _, err := storage.LoadSerial(t.Context(), s.mirror(), 0, old); err == nil {
			t.Errorf("client %d: the old revision is left", i)
		}
		if _, err := storage.Load(t.Context(), s.mirror(), 1); err != nil {
			t.Errorf("client %d: %v", i, err)
		}
	}
}
