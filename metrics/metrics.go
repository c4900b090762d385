// Package metrics reports a mirror and its backups to Prometheus, for a program that has its own registry.
//
// The metrics have the names and labels of those of the zeoraid server, which docs/reference/metrics.md describes.
// Those of disk space, scheduled packs, ZEO clients and clusters need package admin.
package metrics

import (
	"maps"
	"slices"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/replica/health"
	"github.com/zeoraid/raidstorage/internal/services/promstatus"
)

// NewCollector returns a collector of the metrics of m, and of the archivers that back it up. The keys of backups,
// which may be nil, become the label "backup". Pass the same map as to Open in package backup. An archiver's alerts
// count as warnings of the kind "backup-KIND".
//
// The label "mirror" is [raidstorage.Config.Name], so the mirrors in one registry need different names.
// A scrape reads only the status, and does not wait for any backend or archive.
func NewCollector(m *raidstorage.Mirror, backups map[string]*archive.Archiver) prometheus.Collector {
	return &collector{m: m, backups: maps.Clone(backups), set: promstatus.NewSet(m.Name())}
}

type collector struct {
	m       *raidstorage.Mirror
	backups map[string]*archive.Archiver
	set     *promstatus.Set
}

// Describe implements prometheus.Collector.
func (c *collector) Describe(ch chan<- *prometheus.Desc) { c.set.Describe(ch) }

// Collect implements prometheus.Collector.
func (c *collector) Collect(ch chan<- prometheus.Metric) {
	status := c.m.Status()
	var backups []promstatus.Backup
	for name, archiver := range c.backups {
		b := archiver.Status()
		backups = append(backups, promstatus.Backup{
			Name: name, Failing: b.LastError != "", Lag: b.Lag, Verified: b.Verified, UploadedBytes: b.UploadedBytes,
			RestorableFrom: b.Restorable.From, RestorableThrough: b.Restorable.Through,
		})
		for _, alert := range b.Alerts {
			status.Warnings = withWarning(status.Warnings, "backup-"+alert.Kind)
		}
	}
	c.set.Collect(ch, status.Name, status, backups)
	c.set.CollectFinishTimes(ch, status.Name, health.LocalOf(c.m).FinishTimes())
}

// withWarning adds a warning about the whole mirror, unless it exists: a duplicate would fail the scrape.
func withWarning(warnings []raidstorage.Warning, kind string) []raidstorage.Warning {
	if slices.ContainsFunc(warnings, func(w raidstorage.Warning) bool { return w.Kind == kind && w.Backend == "" }) {
		return warnings
	}
	return append(warnings, raidstorage.Warning{Kind: kind})
}
