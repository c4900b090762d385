package admin

import (
	"net/http"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/zeoraid/raidstorage/internal/replica/health"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/process/autopack"
	"github.com/zeoraid/raidstorage/internal/server/setup/serverid"
	"github.com/zeoraid/raidstorage/internal/services/promstatus"
	"github.com/zeoraid/raidstorage/monitor"
)

// registerMetrics fills the Server's own registry.
func (s *Server) registerMetrics() error {
	for _, c := range []prometheus.Collector{
		collectors.NewGoCollector(),
		collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}),
		newCollector(s),
	} {
		if err := s.registry.Register(c); err != nil {
			return err
		}
	}
	return nil
}

func (s *Server) metrics() http.Handler {
	return promhttp.HandlerFor(s.registry, promhttp.HandlerOpts{MaxRequestsInFlight: 4})
}

// metric is a row of the tables of metrics that only a server has.
type metric[T any] promstatus.Metric[T]

func describe[T any](ch chan<- *prometheus.Desc, metrics []metric[T]) {
	for _, m := range metrics {
		ch <- m.Desc
	}
}

func collect[T any](ch chan<- prometheus.Metric, metrics []metric[T], from T, labels ...string) {
	for _, m := range metrics {
		promstatus.Metric[T](m).Collect(ch, from, labels...)
	}
}

// collector derives the metrics from the status at the time of a scrape, so that the two agree. It
// is immutable.
type collector struct {
	s        *Server
	mirrors  *promstatus.Set
	disk     []metric[monitor.Room]
	schedule []metric[*autopack.Status]
	zeo      zeoMetrics
	cluster  []metric[cluster.Status]
	failover []metric[*Cluster]
	etcd     *prometheus.Desc
	build    *prometheus.Desc
}

func newCollector(s *Server) *collector {
	return &collector{
		s:        s,
		mirrors:  promstatus.NewSet(""),
		disk:     diskMetrics(),
		schedule: packScheduleMetrics(),
		zeo:      newZEOMetrics(s.cfg.Clock),
		cluster:  clusterMetrics(),
		failover: failoverMetrics(),
		build:    prometheus.NewDesc("zeoraid_build_info", "1, with the version of the running server.", nil, prometheus.Labels{"version": serverid.Version()}),
		etcd:     prometheus.NewDesc("zeoraid_etcd_warning", "1 if the leader has detected an etcd problem, such as a nearly full database; zeoraid status shows the details.", nil, nil),
	}
}

// Describe implements prometheus.Collector.
func (c *collector) Describe(ch chan<- *prometheus.Desc) {
	c.mirrors.Describe(ch)
	describe(ch, c.disk)
	describe(ch, c.schedule)
	c.zeo.describe(ch)
	describe(ch, c.cluster)
	describe(ch, c.failover)
	ch <- c.etcd
	ch <- c.build
}

// Collect implements prometheus.Collector.
func (c *collector) Collect(ch chan<- prometheus.Metric) {
	ch <- prometheus.MustNewConstMetric(c.build, prometheus.GaugeValue, 1)
	for name, e := range c.s.entries() {
		var backups []promstatus.Backup
		for _, b := range c.s.backups(name) {
			backups = append(backups, b.measured())
		}
		if st := e.scheduler.Status(); st != nil {
			collect(ch, c.schedule, st, labelValue(name))
		}
		st := e.status()
		c.mirrors.Collect(ch, name, st, backups)
		c.mirrors.CollectFinishTimes(ch, name, health.LocalOf(e.mirror).FinishTimes())
		for _, b := range st.Backends {
			collect(ch, c.disk, e.monitor.Room(b.Name), labelValue(name), labelValue(b.Name))
		}
	}
	c.zeo.collect(ch, c.s)
	if c.s.cfg.Cluster != nil {
		collect(ch, c.cluster, c.s.cfg.Cluster.Status())
		collect(ch, c.failover, c.s.clusterStatus())
		ch <- prometheus.MustNewConstMetric(c.etcd, prometheus.GaugeValue, boolValue(c.s.etcdWarning().Text != ""))
	}
}

func labelValue(name string) string   { return promstatus.Label(name) }
func boolValue(yes bool) float64      { return promstatus.Bool(yes) }
func unixSeconds(t time.Time) float64 { return promstatus.UnixSeconds(t) }

func diskMetrics() []metric[monitor.Room] {
	def := func(name, help string, value func(monitor.Room) int64) metric[monitor.Room] {
		return metric[monitor.Room]{prometheus.NewDesc("zeoraid_backend_"+name, help, []string{"mirror", "backend"}, nil), prometheus.GaugeValue,
			func(r monitor.Room) (float64, bool) { n := value(r); return float64(n), n >= 0 }}
	}
	return []metric[monitor.Room]{
		def("size_bytes", "Size of the backend's records and blobs; absent if unknown.", monitor.Room.Size),
		def("free_bytes", "Free space on the backend's disk that has the least; absent if unknown.",
			func(r monitor.Room) int64 { return r.Free }),
		def("low_room", "1 while the backend's free disk space is below the warning threshold.", func(r monitor.Room) int64 {
			return int64(boolValue(r.Low != ""))
		}),
		def("free_inodes", "Free inodes on the backend's file system that has the fewest; absent if unknown or unlimited.", func(r monitor.Room) int64 {
			if r.Inodes == 0 {
				return -1
			}
			return r.FreeInodes
		}),
		def("disk_bytes", "Capacity of the backend's disk that has the least free space; absent if unknown.",
			func(r monitor.Room) int64 { return r.Disk }),
	}
}

// clusterMetrics returns the metrics of a cluster host. A standalone server does not have them.
func clusterMetrics() []metric[cluster.Status] {
	def := func(kind prometheus.ValueType, name, help string, value func(cluster.Status) float64) metric[cluster.Status] {
		return metric[cluster.Status]{prometheus.NewDesc("zeoraid_"+name, help, nil, nil), kind,
			func(s cluster.Status) (float64, bool) { return value(s), true }}
	}
	gauge, counter := prometheus.GaugeValue, prometheus.CounterValue
	return []metric[cluster.Status]{
		def(gauge, "leading", "1 while this host is the leader and serves the mirrors.", func(s cluster.Status) float64 {
			return boolValue(s.Role == cluster.Leads)
		}),
		def(gauge, "leader_known", "1 while this host knows of a leader, which may be this host.", func(s cluster.Status) float64 {
			return boolValue(s.Leader.Name != "")
		}),
		def(gauge, "term", "Term number of the current leader; 0 if there is no leader.", func(s cluster.Status) float64 {
			return float64(s.Leader.Term)
		}),
		def(gauge, "lease_left_seconds", "Time left on this host's leader lease, during which no other host can take over.",
			func(s cluster.Status) float64 { return s.LeaseLeft.Seconds() }),
		def(gauge, "cluster_hosts", "Cluster hosts that are online.", func(s cluster.Status) float64 { return float64(len(s.Hosts)) }),
		def(gauge, "cluster_standbys", "Hosts eligible for failover: they are online and have the leader's configuration.", standbys),
		def(counter, "take_overs_total", "Number of times that this host became the leader.", func(s cluster.Status) float64 {
			return float64(s.TakeOvers)
		}),
		def(counter, "failovers_total", "Takeovers by this host that no operator had requested.", func(s cluster.Status) float64 {
			return float64(s.Failovers)
		}),
		def(gauge, "take_over_seconds", "Duration of this host's last takeover, until it served clients.", func(s cluster.Status) float64 {
			return s.TookOver.Seconds()
		}),
		def(counter, "etcd_errors_total", "Failed etcd requests from this host.",
			func(s cluster.Status) float64 { return float64(s.ElectionErrors) }),
	}
}

// failoverMetrics returns the metrics that only the leader has.
func failoverMetrics() []metric[*Cluster] {
	def := func(name, help string, value func(*Cluster) bool) metric[*Cluster] {
		return metric[*Cluster]{prometheus.NewDesc("zeoraid_failover_"+name, help, nil, nil), prometheus.GaugeValue,
			func(c *Cluster) (float64, bool) { return boolValue(value(c)), c.Role == string(cluster.Leads) }}
	}
	return []metric[*Cluster]{
		def("possible", "1 if commits would resume after the loss of a host; otherwise zeoraid status shows why not.",
			func(c *Cluster) bool { return c.NoFailover == "" }),
		def("configured", "0 if the configuration deliberately depends on one host; otherwise 1.",
			func(c *Cluster) bool { return !c.NoFailoverByConfig }),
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
