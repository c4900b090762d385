package daemon

import (
	"fmt"
	"slices"

	"github.com/zeoraid/raidstorage/cluster"
	"github.com/zeoraid/raidstorage/config"
	"github.com/zeoraid/raidstorage/internal/gateway"
	"github.com/zeoraid/raidstorage/storage"
)

// newGateway returns the gateway that serves this host's clients in every role.
func (h *host) newGateway() *gateway.Gateway {
	cfg := h.Config
	settings := gateway.Config{
		ZEO: cfg.Server.ZEO(), Listen: cfg.Server.Listen, Client: cfg.Cluster.LeaderClient(), TempDirs: cfg.TransitDirs(),
		Timeout: cfg.Cluster.LeaderTimeout(), Fault: h.currentFault, Replicas: make(map[string][]gateway.Replica),
	}
	settings.ZEO.TempDirs, settings.ZEO.Logger = cfg.TempDirs(), h.logger
	if !cfg.Cluster.LeaderOnly {
		settings.Leaders = h.possibleLeaders
	}
	for _, s := range cfg.Here() {
		settings.Storages = append(settings.Storages, s.Name)
		if m, ok := s.Kind.(*config.Mirror); ok {
			for _, b := range m.Members {
				replica := gateway.Replica{Name: b.Name, Hold: h.holder(s.Name, b.Name)}
				settings.Replicas[s.Name] = append(settings.Replicas[s.Name], replica)
			}
		}
	}
	return gateway.New(settings)
}

// holder returns the [gateway.Replica.Hold] of a local backend. A backend that was removed from this
// host is not read, because the leader may report another host's under the same name.
func (h *host) holder(mirror, backend string) func() (storage.Storage, func() bool) {
	exporter := h.exporters[config.MemberName(mirror, backend)]
	configured := func() bool {
		return slices.ContainsFunc(h.cfg.Load().Storages, func(s config.Storage) bool {
			m, ok := s.Kind.(*config.Mirror)
			return ok && s.Name == mirror && slices.ContainsFunc(m.Members, func(b config.Storage) bool { return b.Name == backend && b.Host == h.name })
		})
	}
	return func() (storage.Storage, func() bool) {
		s, valid := exporter.Hold()
		if s == nil || !configured() {
			return nil, nil
		}
		return s, func() bool { return valid() && configured() }
	}
}

// possibleLeaders returns the cluster ports of the other hosts. The gateway tries them all, because
// etcd is polled too rarely for a quick failover, and may be unavailable.
func (h *host) possibleLeaders() (addresses []string, err error) {
	st := h.runner.Status()
	if st.Role == cluster.StandsBy && !st.Leader.Gateway {
		return nil, fmt.Errorf("the leader, host %s, runs a version that serves all clients itself", st.Leader.Name)
	}
	for _, v := range h.cfg.Load().Cluster.Hosts {
		older := slices.ContainsFunc(st.Hosts, func(live cluster.Host) bool { return live.Name == v.Name && !live.Gateway })
		if v.Name != h.name && !older {
			addresses = append(addresses, v.Address.String())
		}
	}
	return addresses, nil
}

// Serving reports whether this host serves clients, for the admin API.
func (h *host) Serving() bool { return h.gateway.Serving() }
