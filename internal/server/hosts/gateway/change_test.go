package gateway_test

import (
	"fmt"
	"testing"

	"github.com/zeoraid/raidstorage/internal/server/hosts/gateway"
	"github.com/zeoraid/raidstorage/storage"
)

// withThreeStorages is the configuration of a site in which storage 3 can come and go.
func withThreeStorages(cfg *gateway.Config) { cfg.Storages = []string{"1", "2", "3"} }

// adopt gives h the storages of the site.
func (s *site) adopt(h *host) {
	cfg := h.config
	cfg.Storages = s.storages
	h.SetStorages(cfg)
}

// changeStorages starts a term of next with other storages. The remaining hosts must adopt them.
func (s *site) changeStorages(next *host, names ...string) {
	s.Helper()
	s.storages = names
	s.adopt(next)
	s.check(s.switchOver(s.Context(), next))
}

// awaitStorage waits until h serves a storage, or refuses it.
func (s *site) awaitStorage(h *host, name string, served bool) {
	s.Helper()
	s.await(fmt.Sprintf("%s serves storage %s: %t", h.name, name, served), func() bool {
		c, err := dial(h.address.Load().(string), name, false)
		if err == nil {
			c.close()
		}
		return served == (err == nil)
	})
}

// Without rule W20: A hoster adds or removes a customer, and the requests of all others fail.
func TestStoragesComeAndGoWhileTheOthersKeepTheirClients(t *testing.T) {
	t.Parallel()
	s := newSite(t, withThreeStorages)
	fronts := []*host{s.hosts[0], s.hosts[1], s.hosts[2], s.startProxy("proxy")}
	var bystanders, customers []*client
	for _, h := range fronts {
		bystanders = append(bystanders, s.clientOf(h, "1"))
		customers = append(customers, s.clientOf(h, "3"))
	}
	s.commit(customers[0], 1, "before")
	change := func(next *host, names ...string) {
		s.changeStorages(next, names...)
		for _, h := range s.hosts {
			s.adopt(h)
		}
	}

	change(s.hosts[0], "1", "2")
	for i, c := range customers {
		s.wantDisconnected(c.sync())
		s.awaitStorage(fronts[i], "3", false)
	}
	change(s.hosts[1], "1", "2", "3")
	for i, h := range fronts {
		s.awaitStorage(h, "3", true)
		s.wantData(s.clientOf(h, "3"), 1, "before")
		s.commit(s.clientOf(h, "3"), storage.OID(2+i), "after")
		s.commit(bystanders[i], storage.OID(i), "still connected")
	}
	s.awaitLocalReads(s.clientOf(s.hosts[2], "3"), s.hosts[2], 1)
}

func TestStandbyThatWaitsForARemovedStorageStartsWithoutIt(t *testing.T) {
	t.Parallel()
	s := newSite(t, withThreeStorages)
	former := s.hosts[0]
	s.storages = []string{"1", "2"}
	s.adopt(s.hosts[1])
	s.failOver(s.hosts[1], nil) // the former leader starts a new service, with the old storages
	refused := former.refused.Load()
	s.await("it looks for the leader", func() bool { return former.refused.Load() > refused })
	s.adopt(former)
	s.await("it serves", former.Serving)
	s.commit(s.client(former), 1, "served")
}
