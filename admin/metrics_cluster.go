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
		def(gauge, "leading", "1 while this host of the cluster serves the mirrors.", func(s cluster.Status) float64 { return one(s.Role == cluster.Leads) }),
		def(gauge, "leader_known", "1 while this host knows of one that leads, which may be itself.", func(s cluster.Status) float64 { return one(s.Leader.Name != "") }),
		def(gauge, "term", "The number of the leader's term; 0 while nobody leads.", func(s cluster.Status) float64 { return float64(s.Leader.Term) }),
		def(gauge, "lease_left_seconds", "For how long no other host can take over from this one.", func(s cluster.Status) float64 { return s.LeaseLeft.Seconds() }),
		def(gauge, "cluster_hosts", "Hosts of the cluster that are there.", func(s cluster.Status) float64 { return float64(len(s.Hosts)) }),
		def(gauge, "cluster_standbys", "Hosts that could take over from the one that leads: they are there, with its configuration.", standbys),
		def(counter, "take_overs_total", "How often this host began to lead.", func(s cluster.Status) float64 { return float64(s.TakeOvers) }),
		def(gauge, "take_over_seconds", "How long that took the last time, until clients were served.", func(s cluster.Status) float64 { return s.TookOver.Seconds() }),
		def(counter, "etcd_errors_total", "Questions of this host to etcd that failed.", func(s cluster.Status) float64 { return float64(s.SeatErrors) }),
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
