package admin

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/zeoraid/raidstorage/cluster"
)

// clusterMetrics are of the host that is scraped. Without a cluster there are none.
func clusterMetrics() []metric[cluster.Status] {
	def := func(kind prometheus.ValueType, name, help string, value func(cluster.Status) float64) metric[cluster.Status] {
		return metric[cluster.Status]{prometheus.NewDesc("zeoraid_"+name, help, nil, nil), kind,
			func(s cluster.Status) (float64, bool) { return value(s), true }}
	}
	gauge, counter := prometheus.GaugeValue, prometheus.CounterValue
	return []metric[cluster.Status]{
		def(gauge, "leading", "1 while this host is the leader and serves the mirrors.", func(s cluster.Status) float64 { return one(s.Role == cluster.Leads) }),
		def(gauge, "leader_known", "1 while this host knows of a leader, which may be this host.", func(s cluster.Status) float64 { return one(s.Leader.Name != "") }),
		def(gauge, "term", "Term number of the current leader; 0 if there is no leader.", func(s cluster.Status) float64 { return float64(s.Leader.Term) }),
		def(gauge, "lease_left_seconds", "Time left on this host's leader lease, during which no other host can take over.", func(s cluster.Status) float64 { return s.LeaseLeft.Seconds() }),
		def(gauge, "cluster_hosts", "Cluster hosts that are online.", func(s cluster.Status) float64 { return float64(len(s.Hosts)) }),
		def(gauge, "cluster_standbys", "Hosts eligible for failover: they are online and have the leader's configuration.", standbys),
		def(counter, "take_overs_total", "Number of times that this host became the leader.", func(s cluster.Status) float64 { return float64(s.TakeOvers) }),
		def(gauge, "take_over_seconds", "Duration of this host's last takeover, until it served clients.", func(s cluster.Status) float64 { return s.TookOver.Seconds() }),
		def(counter, "etcd_errors_total", "Failed etcd requests from this host.", func(s cluster.Status) float64 { return float64(s.SeatErrors) }),
	}
}

func standbys(s cluster.Status) float64 {
	n := 0
	for _, h := range s.Hosts {
		if h.CanSucceed(s.Leader.Host) {
			n++
		}
	}
	return float64(n)
}
