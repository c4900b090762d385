// Package promstatus derives Prometheus metrics from the status of a mirror and of its backups. Packages admin and metrics
// share it, so that one set of alert rules and dashboards serves both. Its tests are theirs.
package promstatus

import (
	"strconv"
	"time"
	"unicode/utf8"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/storage"
)

// Metric derives one value from a T. The metric is absent while ok is false.
type Metric[T any] struct {
	Desc  *prometheus.Desc
	Kind  prometheus.ValueType
	Value func(T) (v float64, ok bool)
}

// Collect sends the value that m has for from, if any.
func (m Metric[T]) Collect(ch chan<- prometheus.Metric, from T, labels ...string) {
	if v, ok := m.Value(from); ok {
		ch <- prometheus.MustNewConstMetric(m.Desc, m.Kind, v, labels...)
	}
}

// Backup is what the metrics show of a continuous backup.
type Backup struct {
	Name                              string
	Failing                           bool
	Lag                               storage.Duration
	RestorableFrom, RestorableThrough storage.TID
	Verified                          time.Time
	UploadedBytes                     int64
}

// Set holds the metrics of a mirror, its backends and its backups. It is immutable.
type Set struct {
	hasFixedName                            bool
	descs                                   []*prometheus.Desc
	condition, state, role, warning, finish *prometheus.Desc

	mirror   []Metric[raidstorage.Status]
	backend  []Metric[raidstorage.BackendStatus]
	recovery []Metric[*raidstorage.RecoveryProgress]
	backup   []Metric[Backup]
}

// describer describes a metric that has the label "mirror", followed by labels.
type describer func(name, help string, labels ...string) *prometheus.Desc

// NewSet returns the metrics of the named mirror, or with "" those of any mirror. A registry accepts the sets of
// several mirrors only if they are named.
func NewSet(mirror string) *Set {
	s := &Set{hasFixedName: mirror != ""}
	desc := func(name, help string, labels ...string) *prometheus.Desc {
		var fixed prometheus.Labels
		if s.hasFixedName {
			fixed = prometheus.Labels{"mirror": Label(mirror)}
		}
		d := prometheus.NewDesc(name, help, s.labels("mirror", labels...), fixed)
		s.descs = append(s.descs, d)
		return d
	}
	s.condition = desc("zeoraid_mirror_condition", "1 for the current condition of the mirror, 0 for the others.", "condition")
	s.state = desc("zeoraid_backend_state", "1 for the current state of the backend, 0 for the others.", "backend", "state")
	s.role = desc("zeoraid_backend_role", "1 for the current role of the backend, 0 for the others.", "backend", "role")
	s.warning = desc("zeoraid_warning",
		"1 for each active warning. The backend label is empty if the warning concerns the whole mirror.", "backend", "kind")
	s.finish = desc("zeoraid_backend_finish_seconds", "Time that the backend took to make a commit durable.", "backend")
	s.mirror = mirrorMetrics(desc)
	s.backend = backendMetrics(desc)
	s.recovery = recoveryMetrics(desc)
	s.backup = backupMetrics(desc)
	return s
}

// labels returns the names or the values of a metric's variable labels.
func (s *Set) labels(mirror string, others ...string) (all []string) {
	if !s.hasFixedName {
		all = append(all, Label(mirror))
	}
	for _, other := range others {
		all = append(all, Label(other))
	}
	return all
}

// Describe sends the descriptions of all metrics.
func (s *Set) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range s.descs {
		ch <- d
	}
}

// Collect sends the metrics of the named mirror.
func (s *Set) Collect(ch chan<- prometheus.Metric, mirror string, st raidstorage.Status, backups []Backup) {
	flag := func(d *prometheus.Desc, isSet bool, labels ...string) {
		ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, Bool(isSet), s.labels(mirror, labels...)...)
	}
	for condition := raidstorage.Optimal; condition <= raidstorage.Failed; condition++ {
		flag(s.condition, condition == st.Condition, condition.String())
	}
	collect(ch, s.mirror, st, s.labels(mirror))
	for _, w := range st.Warnings {
		flag(s.warning, true, w.Backend, w.Kind)
	}
	for _, b := range st.Backends {
		for state := raidstorage.StateFailed; state <= raidstorage.StateStandby; state++ {
			flag(s.state, state == b.State, b.Name, state.String())
		}
		for role := storage.RoleFull; role <= storage.RoleSpare; role++ {
			flag(s.role, role == b.Role, b.Name, role.String())
		}
		collect(ch, s.backend, b, s.labels(mirror, b.Name))
		if b.Recovery != nil {
			collect(ch, s.recovery, b.Recovery, s.labels(mirror, b.Name))
		}
	}
	for _, b := range backups {
		collect(ch, s.backup, b, s.labels(mirror, b.Name))
	}
}

func collect[T any](ch chan<- prometheus.Metric, metrics []Metric[T], from T, labels []string) {
	for _, m := range metrics {
		m.Collect(ch, from, labels...)
	}
}

// Label quotes a name that is not printable UTF-8. Invalid UTF-8 would panic at each scrape,
// and control characters are unsafe wherever the label is displayed.
func Label(name string) string {
	if utf8.ValidString(name) && plaintext.Line(name) == name {
		return name
	}
	return strconv.Quote(name)
}

// Bool returns 1 for true, and 0 for false.
func Bool(yes bool) float64 {
	if yes {
		return 1
	}
	return 0
}

// UnixSeconds returns t as a Prometheus timestamp.
func UnixSeconds(t time.Time) float64 { return float64(t.UnixMicro()) / 1e6 }
