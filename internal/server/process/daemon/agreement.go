package daemon

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/setup/hostaddr"
)

// From the first reload that changes hosts or adds a backend, the hosts, backends and quorums of a
// cluster come from its agreed configuration (rules H18 to H20). A host's own address and the backends
// that it exports still come from its file, as that was when it began to export them.

// warningConfigFile is the kind of the warning that some hosts' files differ from the agreed configuration.
const warningConfigFile = "config-file"

// follow implements [cluster.Config.Follow].
func (h *host) follow(a *cluster.Agreed) {
	h.fileMu.Lock()
	defer h.fileMu.Unlock()
	base := h.cfg.Load()
	switch {
	case a.InForce(): // the previous version may have omitted this host or its backends, with their settings
		base = h.file
	case a != nil && config.Agreed(base.Cluster).InForce(): // dissolved by a forced takeover
		h.file = withLayoutOf(h.file, h.exported().all)
		base = h.file
	}
	cfg, err := base.Following(a)
	if err != nil {
		h.logger.Error("cannot follow the agreed configuration", "err", err)
		return
	}
	h.cfg.Store(cfg)
	if a.InForce() {
		h.logger.Info("following the agreed configuration", "version", a.Version)
	}
	if err := h.checkMember(cfg); err != nil {
		h.logger.Warn("this host cannot lead", "reason", err)
	}
}

// withLayoutOf returns file with the hosts, backends and quorums of started, which has all its mirrors. The other
// settings, such as backups, schedules and sites, stay as reloads have left them.
func withLayoutOf(file, started *config.Config) *config.Config {
	cfg := *file
	cfg.Cluster, cfg.Storages = started.Cluster, slices.Clone(file.Storages)
	for i, v := range cfg.Storages {
		was, m := mirrorNamed(started, v.Name), *v.Kind.(*config.Mirror) // a cluster has only mirrors
		m.Members, m.WriteQuorum, m.StartQuorum = was.Members, was.WriteQuorum, was.StartQuorum
		cfg.Storages[i].Kind = &m
	}
	return &cfg
}

// mirrorNamed returns nil if cfg has no such mirror.
func mirrorNamed(cfg *config.Config, name string) *config.Mirror {
	for _, v := range cfg.Storages {
		if m, ok := v.Kind.(*config.Mirror); ok && v.Name == name {
			return m
		}
	}
	return nil
}

func (h *host) appliedFile() *config.Config {
	h.fileMu.Lock()
	defer h.fileMu.Unlock()
	return h.file
}

// useFile puts the settings of file into effect, other than the agreed ones.
func (h *host) useFile(file *config.Config) {
	h.fileMu.Lock()
	defer h.fileMu.Unlock()
	h.useFileLocked(file)
}

func (h *host) useFileLocked(file *config.Config) {
	if cfg, err := file.Following(config.Agreed(h.cfg.Load().Cluster)); err == nil {
		h.file = file
		h.cfg.Store(cfg)
	}
}

// forgetForce removes -force from the configuration, because it applies to one start.
func (h *host) forgetForce() {
	h.fileMu.Lock()
	defer h.fileMu.Unlock()
	h.file = h.file.Trusting(noBackends)
	h.cfg.Store(h.cfg.Load().Trusting(noBackends))
}

func noBackends(*config.Mirror) []string { return nil }

// checkMember returns an error unless cfg describes this host as it runs.
func (h *host) checkMember(cfg *config.Config) error {
	return checkHost(cfg, h.name, h.exported().all.Requires(h.name))
}

// unlisted returns why cfg does not have this host at its address, or "". That happens only with an agreed
// configuration.
func (h *host) unlisted(cfg *config.Config) string {
	switch listed, ok := hostAddresses(cfg.Cluster)[h.name]; {
	case !ok:
		return "the agreed configuration does not list host " + h.name + "; " + hintAddHost
	case listed != h.peers.self.Address:
		return fmt.Sprintf("the agreed configuration lists host %s at %s, not at %s; %s; if all hosts have moved, force one to lead",
			h.name, listed, h.peers.self.Address, hintMovedHost)
	}
	return ""
}

// ownCluster returns the hosts that this one may contact. An agreed configuration that does not list it may
// have been copied from another cluster, with the state directory, so only the file counts then (rule H22).
func (h *host) ownCluster() *config.Cluster {
	if cfg := h.cfg.Load(); h.unlisted(cfg) == "" {
		return cfg.Cluster
	}
	return h.Started.Cluster
}

func checkHost(cfg *config.Config, name string, provides []string) error {
	required := cfg.Requires(name)
	if required == nil {
		return fmt.Errorf("host %s is not in the cluster's configuration", name)
	}
	for _, item := range required {
		if !slices.Contains(provides, item) {
			return fmt.Errorf("host %s was started without %s", name, item)
		}
	}
	return nil
}

// loadAgreed puts the agreed configuration into effect for a term. A host that it does not describe
// leads only if it is forced, and then imposes its own file.
func (h *host) loadAgreed(ctx context.Context, t *cluster.Tenure) error {
	err := t.LoadAgreed(ctx, func(current, proposed *cluster.Agreed) (bool, error) {
		return config.Applied(ctx, t.Register, current, proposed)
	})
	if err != nil {
		return err
	}
	cfg := h.cfg.Load()
	if err = h.checkMember(cfg); err == nil || !t.Forced() {
		return err
	}
	h.logger.Warn("forced takeover: replacing the agreed configuration with this host's file", "reason", err)
	return t.Agree(ctx, config.Agreed(cfg.Cluster).Next("", nil))
}

// A version of the agreed configuration that is only a step of a reload has a goal, which identifies the
// file of that reload. A successor could otherwise not tell that file from an outdated one (rule H19).
// Package config ignores the goal.

// goalOf returns a hash of the settings of file that the hosts agree on.
func goalOf(file *config.Config) string {
	return fmt.Sprintf("%.16x", sha256.Sum256(fmt.Appendf(nil, "%q", file.Shared()))) // fmt sorts the keys
}

// withGoal returns a with the given goal, unless that is empty.
func withGoal(a *cluster.Agreed, goal string) *cluster.Agreed {
	var fields map[string]json.RawMessage
	if goal == "" || json.Unmarshal(a.Data, &fields) != nil {
		return a
	}
	other := *a
	fields["goal"], _ = json.Marshal(goal) // neither can fail
	other.Data, _ = json.Marshal(fields)
	return &other
}

// storedGoal returns the goal of a, or "".
func storedGoal(a *cluster.Agreed) string {
	var fields struct{ Goal string }
	if !a.InForce() || json.Unmarshal(a.Data, &fields) != nil {
		return ""
	}
	return fields.Goal
}

// differingSettings returns the sorted names of the settings that differ.
func differingSettings(a, b map[string]string) []string {
	names := slices.AppendSeq(slices.Collect(maps.Keys(a)), maps.Keys(b))
	slices.Sort(names)
	return slices.DeleteFunc(slices.Compact(names), func(name string) bool { return a[name] == b[name] })
}

// checkFile compares this host's file with the agreed configuration.
func (h *host) checkFile() {
	cfg, differs := h.cfg.Load(), ""
	if config.Agreed(cfg.Cluster).InForce() {
		file, err := h.Load()
		if err != nil || file.Cluster == nil {
			return // it may be half edited, and a reload reports the fault
		}
		if differs = strings.Join(differingSettings(file.Shared(), cfg.Shared()), ", "); differs == "" {
			h.runner.SetBaseline(cfg.Shared())
		}
	}
	if before := h.outdated.Swap(&differs); differs != "" && (before == nil || *before != differs) {
		h.logger.Warn("configuration file differs from the agreed configuration", "settings", differs, "hint", hintCurrentFile)
	}
}

const hintCurrentFile = "install the current file on the host; to change the cluster instead, install the new file on the leader and run zeoraid reload"

// warnOfOutdatedFiles raises or clears the warning about the files of hosts.
func warnOfOutdatedFiles(m *raidstorage.Mirror, hosts []cluster.Host) {
	var found []string
	for _, v := range hosts {
		if v.Outdated != "" {
			found = append(found, "the file of host "+v.Name+" differs from the agreed configuration in "+v.Outdated)
		}
	}
	warnIf(m, found != nil, raidstorage.Warning{Kind: warningConfigFile, Message: strings.Join(found, "; "), Hint: hintCurrentFile})
}

// HostNames returns the configured hosts, for the admin API.
func (h *host) HostNames() (names []string) {
	for _, v := range h.cfg.Load().Cluster.Hosts {
		names = append(names, v.Name)
	}
	return names
}

func (h *host) fetchStatus(ctx context.Context, name string) ([]byte, error) {
	return config.FetchStatus(hostaddr.With(ctx, &h.addresses), h.ownCluster(), name)
}
