package admin

import (
	"net/http"
	"strconv"
	"time"
	"unicode/utf8"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/mirror/autopack"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/monitor"
	"github.com/zeoraid/raidstorage/storage"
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

// metric derives one value from a T. The metric is absent while ok is false.
type metric[T any] struct {
	desc  *prometheus.Desc
	kind  prometheus.ValueType
	value func(T) (v float64, ok bool)
}

func describe[T any](ch chan<- *prometheus.Desc, metrics []metric[T]) {
	for _, m := range metrics {
		ch <- m.desc
	}
}

func collect[T any](ch chan<- prometheus.Metric, metrics []metric[T], from T, labels ...string) {
	for _, m := range metrics {
		if v, ok := m.value(from); ok {
			ch <- prometheus.MustNewConstMetric(m.desc, m.kind, v, labels...)
		}
	}
}

// collector derives the metrics from the status at the time of a scrape, so that the two agree. It
// is immutable.
type collector struct {
	s         *Server
	condition *prometheus.Desc
	state     *prometheus.Desc
	role      *prometheus.Desc
	warning   *prometheus.Desc
	mirror    []metric[raidstorage.Status]
	backend   []metric[raidstorage.BackendStatus]
	disk      []metric[monitor.Room]
	recovery  []metric[*raidstorage.RecoveryProgress]
	backup    []metric[Backup]
	schedule  []metric[*autopack.Status]
	zeo       zeoMetrics
	cluster   []metric[cluster.Status]
	failover  []metric[*Cluster]
	etcd      *prometheus.Desc
}

func newCollector(s *Server) *collector {
	return &collector{
		s: s,
		condition: prometheus.NewDesc("zeoraid_mirror_condition",
			"1 for the current condition of the mirror, 0 for the others.", []string{"mirror", "condition"}, nil),
		state: prometheus.NewDesc("zeoraid_backend_state",
			"1 for the current state of the backend, 0 for the others.", []string{"mirror", "backend", "state"}, nil),
		role: prometheus.NewDesc("zeoraid_backend_role",
			"1 for the current role of the backend, 0 for the others.", []string{"mirror", "backend", "role"}, nil),
		warning: prometheus.NewDesc("zeoraid_warning",
			"1 for each active warning. The backend label is empty if the warning concerns the whole mirror.", []string{"mirror", "backend", "kind"}, nil),
		mirror:   mirrorMetrics(),
		backend:  backendMetrics(),
		disk:     diskMetrics(),
		recovery: recoveryMetrics(),
		backup:   backupMetrics(),
		schedule: packScheduleMetrics(),
		zeo:      newZEOMetrics(s.cfg.Clock),
		cluster:  clusterMetrics(),
		failover: failoverMetrics(),
		etcd:     prometheus.NewDesc("zeoraid_etcd_warning", "1 if the leader has detected an etcd problem, such as a nearly full database; zeoraid status shows the details.", nil, nil),
	}
}

// Describe implements prometheus.Collector.
func (c *collector) Describe(ch chan<- *prometheus.Desc) {
	ch <- c.condition
	ch <- c.state
	ch <- c.role
	ch <- c.warning
	describe(ch, c.mirror)
	describe(ch, c.backend)
	describe(ch, c.disk)
	describe(ch, c.recovery)
	describe(ch, c.backup)
	describe(ch, c.schedule)
	c.zeo.describe(ch)
	describe(ch, c.cluster)
	describe(ch, c.failover)
	ch <- c.etcd
}

// Collect implements prometheus.Collector.
func (c *collector) Collect(ch chan<- prometheus.Metric) {
	for name, e := range c.s.entries() {
		for _, b := range c.s.backups(name) {
			collect(ch, c.backup, b, labelValue(name), labelValue(b.Name))
		}
		if st := e.scheduler.Status(); st != nil {
			collect(ch, c.schedule, st, labelValue(name))
		}
		st, disks := e.status(), e.monitor
		name := labelValue(name)
		for condition := raidstorage.Optimal; condition <= raidstorage.Failed; condition++ {
			ch <- prometheus.MustNewConstMetric(c.condition, prometheus.GaugeValue, boolValue(condition == st.Condition), name, condition.String())
		}
		collect(ch, c.mirror, st, name)
		for _, w := range st.Warnings {
			ch <- prometheus.MustNewConstMetric(c.warning, prometheus.GaugeValue, 1, name, labelValue(w.Backend), labelValue(w.Kind))
		}
		for _, b := range st.Backends {
			usage := disks.Room(b.Name)
			b.Name = labelValue(b.Name)
			for state := raidstorage.StateFailed; state <= raidstorage.StateStandby; state++ {
				ch <- prometheus.MustNewConstMetric(c.state, prometheus.GaugeValue, boolValue(state == b.State), name, b.Name, state.String())
			}
			for role := storage.RoleFull; role <= storage.RoleSpare; role++ {
				ch <- prometheus.MustNewConstMetric(c.role, prometheus.GaugeValue, boolValue(role == b.Role), name, b.Name, role.String())
			}
			collect(ch, c.backend, b, name, b.Name)
			collect(ch, c.disk, usage, name, b.Name)
			if b.Recovery != nil {
				collect(ch, c.recovery, b.Recovery, name, b.Name)
			}
		}
	}
	c.zeo.collect(ch, c.s)
	if c.s.cfg.Cluster != nil {
		collect(ch, c.cluster, c.s.cfg.Cluster.Status())
		collect(ch, c.failover, c.s.clusterStatus())
		ch <- prometheus.MustNewConstMetric(c.etcd, prometheus.GaugeValue, boolValue(c.s.etcdWarning().Text != ""))
	}
}

// labelValue quotes a name that is not printable UTF-8. Invalid UTF-8 would panic at each scrape,
// and control characters are unsafe wherever the label is displayed.
func labelValue(name string) string {
	if utf8.ValidString(name) && plaintext.Line(name) == name {
		return name
	}
	return strconv.Quote(name)
}

func boolValue(yes bool) float64 {
	if yes {
		return 1
	}
	return 0
}

func unixSeconds(t time.Time) float64 { return float64(t.UnixMicro()) / 1e6 }

func mirrorMetrics() []metric[raidstorage.Status] {
	typed := func(kind prometheus.ValueType, name, help string, value func(raidstorage.Status) (float64, bool)) metric[raidstorage.Status] {
		return metric[raidstorage.Status]{prometheus.NewDesc("zeoraid_mirror_"+name, help, []string{"mirror"}, nil), kind, value}
	}
	def := func(name, help string, value func(raidstorage.Status) (float64, bool)) metric[raidstorage.Status] {
		return typed(prometheus.GaugeValue, name, help, value)
	}
	catchUp := func(name, help string, value func(raidstorage.CatchUpStatus) float64) metric[raidstorage.Status] {
		return typed(prometheus.CounterValue, "catch_up_"+name, help, func(s raidstorage.Status) (float64, bool) {
			return value(s.CatchUp), true
		})
	}
	scrub := func(kind prometheus.ValueType, name, help string, value func(*raidstorage.ScrubStatus) float64) metric[raidstorage.Status] {
		return typed(kind, "scrub_"+name, help, func(s raidstorage.Status) (float64, bool) {
			if s.Scrub == nil {
				return 0, false
			}
			return value(s.Scrub), true
		})
	}
	return []metric[raidstorage.Status]{
		scrub(prometheus.GaugeValue, "running", "1 while a scrub (background verification) is running.",
			func(s *raidstorage.ScrubStatus) float64 { return boolValue(s.Running != nil) }),
		scrub(prometheus.CounterValue, "runs_total", "Completed scrubs.",
			func(s *raidstorage.ScrubStatus) float64 { return float64(s.Runs) }),
		scrub(prometheus.CounterValue, "bytes_total", "Bytes read by scrubs, counted for one backend.",
			func(s *raidstorage.ScrubStatus) float64 { return float64(s.Bytes) }),
		scrub(prometheus.CounterValue, "findings_total", "Differences found by scrubs.",
			func(s *raidstorage.ScrubStatus) float64 { return float64(s.Findings) }),
		scrub(prometheus.CounterValue, "repaired_total", "Differences repaired by scrubs.",
			func(s *raidstorage.ScrubStatus) float64 { return float64(s.Repaired) }),
		typed(prometheus.GaugeValue, "scrub_last_end_timestamp_seconds", "Unix time at which the last scrub ended.", func(s raidstorage.Status) (float64, bool) {
			if s.Scrub == nil || s.Scrub.Last == nil {
				return 0, false
			}
			return unixSeconds(s.Scrub.Last.Ended), true
		}),
		def("backends", "Number of backends, excluding asynchronous backends and spares.", func(s raidstorage.Status) (float64, bool) {
			n := 0
			for _, b := range s.Backends {
				if b.Role == storage.RoleFull {
					n++
				}
			}
			return float64(n), true
		}),
		def("backends_in_sync", "Number of in-sync backends, which hold every acknowledged transaction.", func(s raidstorage.Status) (float64, bool) {
			n := 0
			for _, b := range s.Backends {
				if b.State == raidstorage.StateInSync {
					n++
				}
			}
			return float64(n), true
		}),
		def("warnings", "Number of active warnings; zeoraid_warning lists them.", func(s raidstorage.Status) (float64, bool) {
			return float64(len(s.Warnings)), true
		}),
		def("write_quorum", "Minimum number of backends that must store a commit.", func(s raidstorage.Status) (float64, bool) {
			return float64(s.WriteQuorum), true
		}),
		def("membership_epoch", "Number of changes to the membership record.", func(s raidstorage.Status) (float64, bool) {
			return float64(s.Membership.Epoch), true
		}),
		def("membership_changed_timestamp_seconds", "Unix time of the last change to the membership record.", func(s raidstorage.Status) (float64, bool) {
			return unixSeconds(s.Membership.Time), !s.Membership.Time.IsZero()
		}),
		def("last_transaction_timestamp_seconds", "Unix time encoded in the tid of the last acknowledged transaction.", func(s raidstorage.Status) (float64, bool) {
			return unixSeconds(s.LastTID.Time()), s.LastTID != 0
		}),
		def("packing", "1 while a pack is running or waiting to start.", func(s raidstorage.Status) (float64, bool) {
			return boolValue(s.Pack != nil), true
		}),
		def("catch_up_waiting", "Commits currently delayed to let a resync catch up.", func(s raidstorage.Status) (float64, bool) {
			return float64(s.CatchUp.Waiting), true
		}),
		catchUp("delayed_total", "Commits that were delayed to let a resync catch up.",
			func(c raidstorage.CatchUpStatus) float64 { return float64(c.Delayed) }),
		catchUp("expired_total", "Commits that were delayed for the maximum time to let a resync catch up.",
			func(c raidstorage.CatchUpStatus) float64 { return float64(c.Expired) }),
		catchUp("delay_seconds_total", "Total time for which commits were delayed to let a resync catch up.",
			func(c raidstorage.CatchUpStatus) float64 { return c.Delay.Seconds() }),
	}
}

func backendMetrics() []metric[raidstorage.BackendStatus] {
	def := func(kind prometheus.ValueType, name, help string, value func(raidstorage.BackendStatus) (float64, bool)) metric[raidstorage.BackendStatus] {
		return metric[raidstorage.BackendStatus]{prometheus.NewDesc("zeoraid_backend_"+name, help, []string{"mirror", "backend"}, nil), kind, value}
	}
	counter := func(name, help string, value func(raidstorage.Counters) int64) metric[raidstorage.BackendStatus] {
		return def(prometheus.CounterValue, name, help, func(b raidstorage.BackendStatus) (float64, bool) {
			return float64(value(b.Counters)), true
		})
	}
	return []metric[raidstorage.BackendStatus]{
		def(prometheus.GaugeValue, "state_since_timestamp_seconds", "Unix time at which the backend entered its current state.", func(b raidstorage.BackendStatus) (float64, bool) {
			return unixSeconds(b.Since), !b.Since.IsZero()
		}),
		def(prometheus.GaugeValue, "may_be_lost", "1 if the backend has a fault but stays in service because it is the last in-sync backend.", func(b raidstorage.BackendStatus) (float64, bool) {
			return boolValue(b.MayBeLost()), true
		}),
		def(prometheus.GaugeValue, "last_transaction_timestamp_seconds", "Unix time of the last transaction that the backend is known to hold.", func(b raidstorage.BackendStatus) (float64, bool) {
			return unixSeconds(b.LastTID.Time()), b.LastTID != 0
		}),
		def(prometheus.GaugeValue, "lag_transactions", "Transactions by which a failed, resyncing or asynchronous backend is behind the mirror; absent if unknown.", func(b raidstorage.BackendStatus) (float64, bool) {
			return float64(b.LagTransactions), b.LagTransactions >= 0
		}),
		def(prometheus.GaugeValue, "lag_bytes", "Approximate number of bytes by which an asynchronous backend is behind the mirror; absent if unknown.", func(b raidstorage.BackendStatus) (float64, bool) {
			return float64(b.LagBytes), b.LagBytes >= 0
		}),
		def(prometheus.GaugeValue, "lag_seconds", "Time between the last transaction of the backend and that of the mirror; absent if unknown.", func(b raidstorage.BackendStatus) (float64, bool) {
			return b.Lag.Seconds(), b.LastTID != 0 || b.LagTransactions == 0
		}),
		def(prometheus.GaugeValue, "latency_seconds", "Smoothed latency of recent reads; absent if unknown.", func(b raidstorage.BackendStatus) (float64, bool) {
			return b.Latency.Seconds(), b.Latency > 0
		}),
		def(prometheus.GaugeValue, "checked_ratio", "Fraction of the data file whose reads are checked; absent if unknown.", func(b raidstorage.BackendStatus) (float64, bool) {
			if b.Checked == nil {
				return 0, false
			}
			return *b.Checked, true
		}),
		counter("checksum_errors_total", "Checksum mismatches and read errors of the disk.",
			func(c raidstorage.Counters) int64 { return c.ChecksumErrors }),
		counter("loads_total", "Reads that the backend served.", func(c raidstorage.Counters) int64 { return c.Loads }),
		counter("load_errors_total", "Reads that failed.", func(c raidstorage.Counters) int64 { return c.LoadErrors }),
		counter("commits_total", "Transactions that the backend finished.", func(c raidstorage.Counters) int64 { return c.Commits }),
		counter("repairs_total", "Records, blocks and blobs that were repaired.", func(c raidstorage.Counters) int64 { return c.Repairs }),
		counter("faults_total", "Faults that marked the backend as suspect.", func(c raidstorage.Counters) int64 { return c.Faults }),
	}
}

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

func recoveryMetrics() []metric[*raidstorage.RecoveryProgress] {
	type progress = *raidstorage.RecoveryProgress
	def := func(name, help string, value func(progress) (float64, bool)) metric[progress] {
		return metric[progress]{prometheus.NewDesc("zeoraid_recovery_"+name, help, []string{"mirror", "backend"}, nil), prometheus.GaugeValue, value}
	}
	return []metric[progress]{
		def("started_timestamp_seconds", "Unix time at which the current resync started.", func(p progress) (float64, bool) {
			return unixSeconds(p.Started), true
		}),
		def("transactions", "Transactions copied by the current resync.", func(p progress) (float64, bool) {
			return float64(p.Transactions), true
		}),
		def("transactions_to_do", "Transactions that the current resync still has to copy; absent if unknown.", func(p progress) (float64, bool) {
			return float64(p.TransactionsToDo), p.TransactionsToDo >= 0
		}),
		def("bytes", "Bytes copied by the current resync.", func(p progress) (float64, bool) { return float64(p.Bytes), true }),
		def("bytes_to_do", "Bytes that the current resync still has to copy; absent if unknown.", func(p progress) (float64, bool) {
			return float64(p.BytesToDo), p.BytesToDo >= 0
		}),
		def("bytes_per_second", "Average throughput of the current resync.", func(p progress) (float64, bool) { return p.Rate, true }),
		def("left_seconds", "Estimated time until the current resync completes; absent if unknown.", func(p progress) (float64, bool) {
			return p.Left.Seconds(), p.Left > 0
		}),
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
