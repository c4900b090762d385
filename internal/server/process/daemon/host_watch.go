package daemon

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/server/setup/serverid"
	"github.com/zeoraid/raidstorage/internal/text/release"
	"github.com/zeoraid/raidstorage/monitor"
)

// Intervals of a host's background tasks.
const (
	configPollInterval = 2 * time.Second
	diskProbeInterval  = 2 * time.Second
	hostPollInterval   = 500 * time.Millisecond
)

// Kinds of the warnings that a host raises.
const (
	warningEtcd        = "etcd"         // the cluster's warning, as on-event receives it
	warningNoLeader    = "no-leader"    // likewise
	warningHostFault   = "host-fault"   // some hosts cannot serve clients
	warningLink        = "host-link"    // a running host cannot connect to another
	warningBackupHosts = "backup-hosts" // a failover would change or end the backups
)

// announcement returns what this host publishes to the other hosts.
func (h *host) announcement() cluster.Host {
	cfg := h.cfg.Load()
	self, _ := h.Started.Cluster.This() // it succeeded at startup
	me := cfg.Candidate(self)
	me.Agreed, me.Provides = config.Agreed(cfg.Cluster), h.exported().served.Requires(h.name)
	me.NeverLeads = me.NeverLeads || h.checkMember(cfg) != nil
	if outdated := h.outdated.Load(); outdated != nil {
		me.Outdated = *outdated
	}
	me.ZEO, me.Admin = cfg.Reached(self)
	me.Config, me.Fault = cfg.Digest(), h.currentFault()
	me.Lends, me.Reaches = h.exported().backends, h.reachableBackends()
	me.SortedConfig, me.DiskHung = sortedDigest(cfg), h.diskHung.Load()
	me.Backups, me.PackSchedules = backupDigests(cfg), packSchedules(cfg)
	me.Leftover, me.Checks = h.leftover(), h.announcedChecks()
	me.Release, me.Version = release.Next, serverid.Version()
	me.Unreachable, me.Latency = h.links.current()
	me.Gateway, me.PortInUse, me.Run = true, h.portInUse.Load(), h.peers.self.Run
	return me
}

// sortedDigest returns [cluster.Host.SortedConfig]. The plain digest must keep the order of the file,
// because agreed configurations and the record of the last leader store it.
func sortedDigest(cfg *config.Config) string {
	sorted := *cfg
	sorted.Storages = slices.SortedFunc(slices.Values(cfg.Storages), func(a, b config.Storage) int {
		return strings.Compare(a.Name, b.Name)
	})
	return sorted.Digest()
}

// reachableBackends returns the backends that this host can use. The leader knows them from its
// mirrors and its links. A standby counts those of the live hosts that it can connect to.
func (h *host) reachableBackends() []string {
	var all []string
	unreachable, _ := h.links.current()
	if s := h.service.Load(); s != nil {
		all = h.withoutBackendsOf(s.liveBackends(), func(host string) bool { return slices.Contains(unreachable, host) })
	} else {
		all = slices.Clone(h.exported().backends)
		if h.runner != nil { // cluster.New requests an announcement before it returns
			for _, other := range h.runner.Status().Hosts {
				if other.Name != h.name && !slices.Contains(unreachable, other.Name) {
					all = append(all, other.Lends...)
				}
			}
		}
	}
	slices.Sort(all)
	return all
}

// followLeader keeps this host's configuration in line with the leader's, and reports the cluster's warnings for each
// of its mirrors, until ctx is done.
func (h *host) followLeader(ctx context.Context) {
	reports := newMirrorTasks(h.reportWarnings)
	defer reports.set(ctx, nil)
	poll(ctx, configPollInterval, func() {
		h.followDatabases(ctx)
		h.followLeaderConfig()
		reports.set(ctx, mirrorNames(h.cfg.Load()))
	})
}

// followLeaderConfig rereads the configuration file if the leader's digest differs from this
// host's, and applies the file if it matches the leader's. Until it does, this host must not take
// over, and the status names it. The leader's backups, pack schedules and sites are followed in the same way.
func (h *host) followLeaderConfig() {
	st := h.runner.Status()
	have := h.cfg.Load()
	sameJobs := func(cfg *config.Config) bool { // only the leader's heartbeat has its current ones
		return !slices.ContainsFunc(st.Hosts, func(v cluster.Host) bool {
			return v.Name == st.Leader.Name && !(maps.Equal(v.Backups, backupDigests(cfg)) && maps.Equal(v.PackSchedules, packSchedules(cfg)) &&
				announcedSites(v) == sitesDigest(cfg))
		})
	}
	sameMirrors := func(cfg *config.Config) bool {
		return st.Leader.SameConfig(cluster.Host{Config: cfg.Digest(), SortedConfig: sortedDigest(cfg)})
	}
	eligible := sameMirrors(have)
	if st.Leader.Name == "" || st.Leader.Name == h.name || eligible && sameJobs(have) {
		return
	}
	file, err := h.Load()
	if err != nil || file.Cluster == nil {
		return
	}
	cfg, err := file.Following(config.Agreed(have.Cluster))
	if err != nil || !sameMirrors(cfg) || eligible && !sameJobs(cfg) || needsRestart(have, cfg) {
		return
	}
	h.fileMu.Lock()
	defer h.fileMu.Unlock()
	if h.cfg.CompareAndSwap(have, cfg) {
		h.file = file
		h.logger.Info("applied the leader's configuration", "leader", st.Leader.Name)
	}
}

// probeDisks keeps the host's fault up to date until ctx is done. Standbys probe too, so that a
// host with a full or read-only disk is not elected.
func (h *host) probeDisks(ctx context.Context) {
	var probe func() error
	var probed *config.Config
	poll(ctx, diskProbeInterval, func() {
		if served := h.exported().served; served != probed {
			probe, probed = running.DiskProbe(h.cfg.Load()), served
		}
		fault, err := "", probe()
		if err != nil {
			fault = strings.ReplaceAll(err.Error(), "\n", "; ")
		}
		switch before := h.currentFault(); {
		case fault == before:
		case fault == "":
			h.logger.Info("host can serve clients again")
		default:
			h.logger.Warn("host cannot serve clients", "reason", fault)
		}
		h.diskHung.Store(errtype.Is[*diskguard.HungError](err))
		h.fault.Store(fault)
	})
}

func (h *host) currentFault() string {
	fault, _ := h.fault.Load().(string)
	return fault
}

// watchHosts runs on the leader until ctx is done. It starts the resync of a host's backends as soon
// as the host returns or its fault is gone, and warns about hosts with a fault, failed checks, or other
// backups, pack schedules or sites.
func (h *host) watchHosts(ctx context.Context, opened *running.Opened) {
	var before map[string]cluster.Host
	linked, checks := time.Now(), newCheckWarnings(opened)
	poll(ctx, hostPollInterval, func() {
		now := make(map[string]cluster.Host)
		var faults, leftovers []string
		for _, v := range h.runner.Status().Hosts {
			now[v.Name] = v
			if v.Fault != "" && v.NeverLeads && len(v.Lends) == 0 {
				faults = append(faults, "host "+v.Name+", a witness, may lose its vote: "+v.Fault)
			} else if v.Fault != "" {
				faults = append(faults, "host "+v.Name+" cannot serve clients: "+v.Fault)
			}
			if v.Leftover != "" {
				leftovers = append(leftovers, "on host "+v.Name+", "+v.Leftover)
			}
			was := before[v.Name]
			if before != nil && (!was.Since.Equal(v.Since) || was.Fault != "" && v.Fault == "") {
				for _, backend := range v.Lends {
					opened.Retry(backend)
				}
			}
		}
		before = now
		broken := brokenLinks(h.runner.Status())
		if broken == "" {
			linked = time.Now()
		}
		for name, m := range opened.Mirrors {
			warnIf(m, time.Since(linked) > brokenLinkDelay, raidstorage.Warning{Kind: warningLink, Message: broken,
				Hint: "both hosts are running; check the firewall, the route, the MTU and the address between them"})
			warnOfOutdatedFiles(m, h.runner.Status().Hosts)
			warnOfLeftover(m, strings.Join(leftovers, "; "))
			warnOfOtherBackups(m, name, now[h.name], now)
			warnOfOtherSchedules(m, name, now[h.name], now)
			warnOfOtherSites(m, now[h.name], now)
			warnIf(m, len(faults) > 0, raidstorage.Warning{Kind: warningHostFault, Message: strings.Join(faults, "; "),
				Hint: "free space on the disk or repair it; until then other hosts are preferred"})
		}
		findings, _ := h.findings()
		checks.update(findings)
		opened.RetryReachable(ctx) // the network between two hosts may fail while both reach etcd
	})
}

// reportWarnings passes the cluster's warnings to the on-event program of the named mirror
// until ctx is done. It runs on every host: a host that has lost etcd may never lead.
func (h *host) reportWarnings(ctx context.Context, mirror string) {
	warning := raidstorage.Warning{Kind: warningEtcd}
	vacancy := raidstorage.Warning{Kind: warningNoLeader} // Since stays zero: further attempts to lead are the same outage
	monitor.WatchHost(ctx, mirror, h.logger.With("storage", mirror), func() monitor.HostState {
		state := monitor.HostState{Condition: "unknown"}
		for _, s := range h.cfg.Load().Storages {
			if m, ok := s.Kind.(*config.Mirror); ok && s.Name == mirror {
				state.Program = m.OnEvent
			}
		}
		if s := h.service.Load(); state.Program != "" && s != nil && s.opened.Mirrors[mirror] != nil {
			state.Condition = s.opened.Mirrors[mirror].Status().Condition.String()
		}
		if text := h.Warning().Text; text != warning.Message { // a different problem is reported again
			warning.Message, warning.Since = text, time.Now()
		}
		if warning.Message != "" {
			state.Warnings = []raidstorage.Warning{warning}
		}
		if vacancy.Message = describeVacancy(h.runner.Status(), h.Serving(), vacancy.Message); vacancy.Message != "" {
			state.Condition, state.Warnings = raidstorage.Failed.String(), append(state.Warnings, vacancy)
		}
		return state
	})
}

// describeVacancy returns why no host leads, or "". A takeover counts only if the previous one has failed. Without
// etcd, which has a warning of its own, the previous result stands until this host serves clients.
func describeVacancy(st cluster.Status, serving bool, previous string) string {
	switch unknown := st.Err != "" || len(st.Hosts) == 0; {
	case st.Reason == "", unknown && serving:
		return ""
	case unknown:
		return previous
	}
	return "the cluster has no leader, so no mirror is served: " + st.Reason
}

// warnIf raises w if active is true, and clears it otherwise.
func warnIf(m *raidstorage.Mirror, active bool, w raidstorage.Warning) {
	if active {
		m.SetWarning(w)
	} else {
		m.ClearWarning(w.Kind, w.Backend)
	}
}
