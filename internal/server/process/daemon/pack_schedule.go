package daemon

import (
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
)

// warningPackHosts is the kind of the warning that a failover would change or end the scheduled packs.
const warningPackHosts = "scheduled-pack-hosts"

// packSchedules returns [cluster.Host.PackSchedules].
func packSchedules(cfg *config.Config) map[string]string {
	all := make(map[string]string)
	for _, s := range cfg.Storages {
		if m, ok := s.Kind.(*config.Mirror); ok && m.PackSchedule.Calendar.String() != "" {
			all[s.Name] = m.PackSchedule.String()
		}
	}
	return all
}

// warnOfOtherSchedules raises a warning while the hosts that may lead disagree about the scheduled packs
// of the named mirror.
func warnOfOtherSchedules(m *raidstorage.Mirror, name string, leader cluster.Host, hosts map[string]cluster.Host) {
	differing := differingHosts(leader, hosts, func(h cluster.Host) string { return h.PackSchedules[name] })
	warnIf(m, differing != "", raidstorage.Warning{
		Kind:    warningPackHosts,
		Message: "the pack schedule or retention of " + differing + " differs from the leader's",
		Hint:    hintSameFile,
	})
}

const hintSameFile = "install the same configuration file on all hosts and run zeoraid reload; restart a host that is still listed"

// differingHosts names the hosts that may lead and whose setting is not the leader's, or returns "". A host with other
// mirrors may not lead (rule H13), and every standby has those for a moment when a reload adds a database.
func differingHosts(leader cluster.Host, hosts map[string]cluster.Host, setting func(cluster.Host) string) string {
	var names []string
	for _, h := range hosts {
		mayLead := !h.NeverLeads && h.SameConfig(leader)
		if leader.Name != "" && mayLead && setting(h) != setting(leader) {
			names = append(names, "host "+h.Name)
		}
	}
	slices.Sort(names)
	return strings.Join(names, " and ")
}
