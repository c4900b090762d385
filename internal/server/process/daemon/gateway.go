package daemon

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"syscall"

	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/hosts/gateway"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/server/setup/hostaddr"
	"github.com/zeoraid/raidstorage/internal/server/setup/readiness"
	"github.com/zeoraid/raidstorage/zeoclient"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// newGateway returns the gateway that serves this host's clients in every role.
func (h *host) newGateway() *gateway.Gateway {
	cfg := h.Started
	settings := h.gatewayStorages(cfg, mirrorNames(cfg))
	settings.ZEO, settings.Client = cfg.Server.ZEO(), zeoclient.Options{Label: cfg.Cluster.Self, Dial: h.peers.dialLeader}
	settings.Timeout, settings.Fault = config.LeaderTimeout(cfg.Cluster), h.standbyFault
	settings.Listen = func(ctx context.Context) ([]net.Listener, error) {
		listeners, err := cfg.Server.Listen(hostaddr.With(ctx, &h.addresses))
		h.portInUse.Store(errors.Is(err, syscall.EADDRINUSE) && settings.Leaders != nil) // only then is it tried again
		return listeners, err
	}
	settings.UploadDirs, settings.ZEO.Logger = h.tempDirs, h.logger
	if cfg.SharedAddress != "" {
		h.logger.Info("only the leader serves clients, because hosts share a ZEO address", "address", cfg.SharedAddress,
			"hint", "if each host has its own address, set standbys-serve true in <cluster>")
	} else if !cfg.Cluster.LeaderOnly {
		settings.Leaders, settings.ZEO.Addresses = h.possibleLeaders, h.clusterAddresses
	}
	return gateway.New(settings)
}

// gatewayStorages returns the argument of [gateway.Gateway.SetStorages] for the mirrors of file, which are exported.
// The gateway lacks the added ones.
func (h *host) gatewayStorages(file *config.Config, added []string) gateway.Config {
	exported := h.exported()
	cfg := onlyStorages(exported.all, added)
	settings := gateway.Config{Storages: mirrorNames(file), TempDirs: running.TransitDirs(cfg),
		Replicas: make(map[string][]gateway.Replica)}
	for _, s := range cfg.Here() {
		m := s.Kind.(*config.Mirror) // a cluster has only mirrors
		for _, b := range m.Members {
			exporter := exported.byName[config.MemberName(s.Name, b.Name)]
			replica := gateway.Replica{Name: b.Name, Hold: exporter.Hold, Appended: exporter.Appended, ReadTimeout: m.Timeouts.Read}
			settings.Replicas[s.Name] = append(settings.Replicas[s.Name], replica)
		}
	}
	return settings
}

// tempDirs returns the directories for the uploads of this host's clients to a mirror.
func (h *host) tempDirs(mirror string) []string {
	if s := h.service.Load(); s != nil {
		return s.opened.TempDirs(mirror)
	}
	var leader readiness.Result
	st := h.runner.Status()
	if i := slices.IndexFunc(st.Hosts, func(v cluster.Host) bool { return v.Name == st.Leader.Name }); i >= 0 {
		_ = json.Unmarshal([]byte(st.Hosts[i].Checks), &leader) // without a result, no backend is known to be out of service
	}
	return running.StandbyTempDirs(h.cfg.Load(), mirror, leader.OutOfService[mirror])
}

// outOfService returns [readiness.Result.OutOfService].
func (h *host) outOfService() map[string][]string {
	all := make(map[string][]string)
	if s := h.service.Load(); s != nil {
		for name := range s.opened.Mirrors {
			if backends := s.opened.OutOfService(name); backends != nil {
				all[name] = backends
			}
		}
	}
	return all
}

// standbyFault returns why this host must serve no clients as a standby, or "".
func (h *host) standbyFault() string { return cmp.Or(h.unlisted(h.cfg.Load()), h.currentFault()) }

// possibleLeaders returns the cluster ports of the other hosts. The gateway tries them all, because
// etcd is polled too rarely for a quick failover, and may be unavailable.
func (h *host) possibleLeaders() (addresses []string, err error) {
	cfg := h.cfg.Load()
	if h.unlisted(cfg) != "" || !h.admission.mayDial() {
		return nil, nil
	}
	if err := h.checkOwnAddress(h.runner.Status().Hosts); err != nil {
		return nil, err
	}
	for _, v := range cfg.Cluster.Hosts {
		if v.Name != h.name {
			addresses = append(addresses, v.Address.String())
		}
	}
	return addresses, nil
}

// clusterAddresses returns one address for each host. Without an advertised ZEO address it is the
// cluster port, because <zeo> can differ between hosts and the result must not.
func (h *host) clusterAddresses() (addresses []string) {
	for _, v := range h.cfg.Load().Cluster.Hosts {
		addresses = append(addresses, cmp.Or(v.ZEO, &v.Address).String())
	}
	return addresses
}

// checkOwnAddress finds a shared ZEO address that the configuration did not show, because it comes from
// the environment or the other host was added later. A former leader must release it for its successor.
func (h *host) checkOwnAddress(live []cluster.Host) error {
	self, _ := h.Started.Cluster.This() // it succeeded at startup
	own, _ := h.Started.Reached(self)
	if h.Started.Cluster.AlwaysServe || own == "" || strings.HasSuffix(own, ":0") {
		return nil
	}
	for _, other := range live {
		if other.Name != h.name && other.ZEO == own {
			return fmt.Errorf("host %s has the same ZEO address, %s, so only the leader listens", other.Name, own)
		}
	}
	return nil
}

// Serving reports whether this host serves clients, for the admin API.
func (h *host) Serving() bool { return h.gateway.Serving() }

// ZEOStatus returns the status of this host's ZEO server in any role, for the metrics. It is nil while
// no clients are served.
func (h *host) ZEOStatus() map[string]zeoserver.Status {
	if server := h.gateway.Server(); server != nil {
		return server.Status()
	}
	return nil
}
