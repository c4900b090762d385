package daemon

import (
	"cmp"
	"maps"
	"slices"

	"github.com/zeoraid/raidstorage/internal/call/limits"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/text/present"
	"github.com/zeoraid/raidstorage/storage"
)

// CriticalHost describes a host of a cluster whose loss would stop commits, even if all others were healthy.
type CriticalHost struct {
	Reason string
	// Misplaced reports that a mirror with the default quorums has full backends on several hosts, and too
	// many on this one. In all other cases, the operator has chosen to depend on the host.
	Misplaced bool
	Pos       config.Pos // of the mirror, if Misplaced is true
}

// CriticalHosts returns the hosts that the cluster of cfg cannot lose. cfg may be nil, or have no cluster.
func CriticalHosts(cfg *config.Config) (all []CriticalHost) {
	if cfg == nil || cfg.Cluster == nil {
		return nil
	}
	for _, s := range cfg.Storages {
		all = append(all, criticalToMirror(s)...)
	}
	eligible := slices.DeleteFunc(slices.Clone(cfg.Cluster.Hosts), func(v config.Host) bool { return v.NeverLead })
	if len(eligible) == 1 {
		all = append(all, CriticalHost{Reason: "only host " + eligible[0].Name + " may lead"})
	}
	return all
}

// criticalToMirror returns the hosts without whose backends a mirror would miss a quorum.
func criticalToMirror(s config.Storage) (all []CriticalHost) {
	m := s.Kind.(*config.Mirror) // a cluster has only mirrors
	total, byHost := 0, make(map[string]int)
	for _, b := range m.Members {
		if b.Role == storage.RoleFull {
			total++
			byHost[b.Host]++
		}
	}
	need := max(cmp.Or(m.WriteQuorum, limits.DefaultWriteQuorum(total)), m.StartQuorum)
	hasDefaults := m.WriteQuorum == 0 && m.StartQuorum == 0
	for _, name := range slices.Sorted(maps.Keys(byHost)) {
		if left := total - byHost[name]; left < need {
			reason := present.TooFewWithout(name, s.Name, left, need)
			all = append(all, CriticalHost{Reason: reason, Misplaced: hasDefaults && left > 0, Pos: s.Pos})
		}
	}
	return all
}

// CriticalHost returns the reason why the loss of one host would stop commits, or "". The admin API reports it. A host with
// misplaced backends takes precedence.
func (h *host) CriticalHost() (reason string, misplaced bool) {
	for _, v := range CriticalHosts(h.cfg.Load()) {
		if v.Misplaced {
			return v.Reason, true
		}
		reason = cmp.Or(reason, v.Reason)
	}
	return reason, false
}
