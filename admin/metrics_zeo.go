package admin

import (
	"fmt"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/zeoraid/raidstorage/internal/base/latency"
	"github.com/zeoraid/raidstorage/internal/services/promstatus"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// zeoMetrics holds the metrics of the ZEO server, grouped by the hosts that report them.
type zeoMetrics struct {
	everywhere []metric[zeoserver.Status]
	// leader describes transactions, which the leader counts for the clients of all hosts. On a
	// standby these metrics would be duplicates, and would repeat the leader's alerts.
	leader  []metric[zeoserver.Status]
	cluster []metric[zeoserver.Status]
	serving *prometheus.Desc
	// Only the leader reports commitPhases.
	commitPhases, loadTimes *prometheus.Desc
}

// zeoHost is a [ClusterMember] that also serves clients as a standby.
type zeoHost interface {
	Serving() bool
	ZEOStatus() map[string]zeoserver.Status
}

func newZEOMetrics(clock func() time.Time) (m zeoMetrics) {
	def := func(kind prometheus.ValueType, name, help string, value func(zeoserver.Status) float64) metric[zeoserver.Status] {
		return metric[zeoserver.Status]{prometheus.NewDesc("zeoraid_zeo_"+name, help, []string{"storage"}, nil), kind,
			func(s zeoserver.Status) (float64, bool) { return value(s), true }}
	}
	gauge, counter := prometheus.GaugeValue, prometheus.CounterValue
	m.everywhere = []metric[zeoserver.Status]{
		def(gauge, "connections", "Connected clients.", func(s zeoserver.Status) float64 { return float64(s.Connections) }),
		def(counter, "loads_total", "Loads by clients.", func(s zeoserver.Status) float64 { return float64(s.Loads) }),
		def(counter, "read_ahead_sent_objects_total", "Objects sent to clients before they asked for them.",
			func(s zeoserver.Status) float64 { return float64(s.ReadAhead.Sent) }),
		def(counter, "read_ahead_sent_bytes_total", "Bytes of the objects sent ahead.", func(s zeoserver.Status) float64 {
			return float64(s.ReadAhead.SentBytes)
		}),
		def(counter, "read_ahead_used_objects_total", "Objects sent ahead that clients have reported as used.",
			func(s zeoserver.Status) float64 { return float64(s.ReadAhead.Used) }),
		def(counter, "read_ahead_used_bytes_total", "Bytes of the used objects.", func(s zeoserver.Status) float64 {
			return float64(s.ReadAhead.UsedBytes)
		}),
		def(counter, "commits_total", "Transactions finished.", func(s zeoserver.Status) float64 {
			return float64(s.Commits - s.Standby.ForwardedCommits)
		}),
		def(gauge, "start_timestamp_seconds", "Unix time at which the ZEO server started.", func(s zeoserver.Status) float64 {
			return unixSeconds(s.Start)
		}),
	}
	m.leader = []metric[zeoserver.Status]{
		def(counter, "stores_total", "Stores by clients.", func(s zeoserver.Status) float64 { return float64(s.Stores) }),
		def(counter, "aborts_total", "Transactions aborted.", func(s zeoserver.Status) float64 { return float64(s.Aborts) }),
		def(counter, "conflicts_total", "Conflicts reported to clients.", func(s zeoserver.Status) float64 { return float64(s.Conflicts) }),
		def(counter, "prepared_total", "Votes that were prepared concurrently.",
			func(s zeoserver.Status) float64 { return float64(s.Prepared) }),
		def(counter, "conflicts_resolved_total", "Conflicts that were resolved.", func(s zeoserver.Status) float64 {
			return float64(s.ConflictsResolved)
		}),
		def(gauge, "active_transactions", "Transactions in progress.", func(s zeoserver.Status) float64 { return float64(s.ActiveTxns) }),
		def(gauge, "waiting", "Votes waiting for the commit lock.", func(s zeoserver.Status) float64 { return float64(s.Waiting) }),
		def(gauge, "lock_time_seconds", "Time for which the current holder has held the commit lock; 0 if the lock is free.", func(s zeoserver.Status) float64 {
			if s.LockedSince.IsZero() {
				return 0
			}
			return max(0, clock().Sub(s.LockedSince).Seconds())
		}),
	}
	m.cluster = []metric[zeoserver.Status]{
		def(counter, "local_loads_total", "Objects that this host read from its own backend as a standby, including those read ahead.",
			func(s zeoserver.Status) float64 { return float64(s.Standby.LocalLoads) }),
		def(counter, "forwarded_loads_total", "Loads that this host forwarded to the leader, which counts them too.",
			func(s zeoserver.Status) float64 { return float64(s.Standby.ForwardedLoads) }),
		def(counter, "forwarded_commits_total", "Transactions that this host's clients committed through the leader.",
			func(s zeoserver.Status) float64 { return float64(s.Standby.ForwardedCommits) }),
	}
	m.serving = prometheus.NewDesc("zeoraid_serving", "1 while this host serves clients, as the leader or as a standby.", nil, nil)
	m.commitPhases = prometheus.NewDesc("zeoraid_zeo_commit_phase_seconds",
		"Time that commits spent in each phase: lock_wait, vote, client (between vote and finish) and finish.", []string{"storage", "phase"}, nil)
	m.loadTimes = prometheus.NewDesc("zeoraid_zeo_load_seconds",
		fmt.Sprintf("Time that the storage took for a load, for a random one in %d.", latency.SampleRate), []string{"storage"}, nil)
	return m
}

func (m *zeoMetrics) describe(ch chan<- *prometheus.Desc) {
	describe(ch, m.everywhere)
	describe(ch, m.leader)
	describe(ch, m.cluster)
	ch <- m.serving
	ch <- m.commitPhases
	ch <- m.loadTimes
}

func (m *zeoMetrics) collect(ch chan<- prometheus.Metric, s *Server) {
	all := s.served() // nil on a standby
	for name, st := range all {
		collect(ch, m.leader, st, labelValue(name))
		for phase, counts := range latency.Of(&st).Commits {
			ch <- promstatus.Histogram(m.commitPhases, counts, labelValue(name), latency.Phase(phase).String())
		}
	}
	host, inCluster := s.cfg.Cluster.(zeoHost)
	if inCluster {
		all = host.ZEOStatus()
		ch <- prometheus.MustNewConstMetric(m.serving, prometheus.GaugeValue, boolValue(host.Serving()))
	}
	for name, st := range all {
		collect(ch, m.everywhere, st, labelValue(name))
		ch <- promstatus.Histogram(m.loadTimes, latency.Of(&st).Loads, labelValue(name))
		if inCluster {
			collect(ch, m.cluster, st, labelValue(name))
		}
	}
}
