package promstatus

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/zeoraid/raidstorage/internal/base/latency"
)

// Histogram returns c as a histogram of seconds.
func Histogram(desc *prometheus.Desc, c latency.Counts, labels ...string) prometheus.Metric {
	buckets := make(map[float64]uint64)
	var cumulative uint64
	for i, bound := range latency.Bounds() {
		cumulative += c.Buckets[i]
		buckets[bound.Seconds()] = cumulative
	}
	return prometheus.MustNewConstHistogram(desc, c.Total(), c.Sum.Seconds(), buckets, labels...)
}

// CollectFinishTimes sends the histogram of each backend of the named mirror.
func (s *Set) CollectFinishTimes(ch chan<- prometheus.Metric, mirror string, times map[string]latency.Counts) {
	for backend, counts := range times {
		ch <- Histogram(s.finish, counts, s.labels(mirror, backend)...)
	}
}
