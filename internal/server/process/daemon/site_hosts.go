package daemon

import (
	"encoding/json"
	"slices"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/setup/readiness"
)

// warningSiteHosts is the kind of the warning that a failover would change the <site> sections in effect.
const warningSiteHosts = "site-hosts"

// sitesDigest returns [readiness.Result.Sites]. The order of sections and lines does not count.
func sitesDigest(cfg *config.Config) string {
	var lines []string
	for _, site := range cfg.Sites {
		for _, d := range site.Databases {
			lines = append(lines, site.Name+" "+d.Name+" "+d.Storage)
		}
	}
	if lines == nil {
		return ""
	}
	slices.Sort(lines)
	return readiness.Digest(lines...)
}

// announcedSites returns the [sitesDigest] of a host.
func announcedSites(h cluster.Host) string {
	var result readiness.Result
	_ = json.Unmarshal([]byte(h.Checks), &result) // a version that announces no checks has no sites
	return result.Sites
}

// warnOfOtherSites raises a warning while the hosts that may lead disagree about the sites.
func warnOfOtherSites(m *raidstorage.Mirror, leader cluster.Host, hosts map[string]cluster.Host) {
	differing := differingHosts(leader, hosts, announcedSites)
	warnIf(m, differing != "", raidstorage.Warning{
		Kind:    warningSiteHosts,
		Message: "the <site> sections of " + differing + " differ from the leader's",
		Hint:    hintSameFile,
	})
}
