package admin

import (
	"maps"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/latency"
	"github.com/zeoraid/raidstorage/internal/replica/health"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// This file derives the page's charts of percentiles from the histograms.

// chartCounts is a histogram, with the title of its chart.
type chartCounts struct {
	title string
	latency.Counts
}

// histogramsOf returns the histograms of a mirror, in the order of their charts.
func histogramsOf(m *raidstorage.Mirror, served zeoserver.Status) (all []chartCounts) {
	if !served.Start.IsZero() {
		times := latency.Of(&served)
		all = []chartCounts{
			{"Commits: lock wait", times.Commits[latency.LockWait]},
			{"Commits: vote", times.Commits[latency.Vote]},
			{"Commits: client", times.Commits[latency.Client]},
			{"Commits: finish", times.Commits[latency.Finish]},
			{"Loads", times.Loads},
		}
	}
	finishes := health.LocalOf(m).FinishTimes()
	for _, name := range slices.Sorted(maps.Keys(finishes)) {
		all = append(all, chartCounts{"Finish on " + plain(name), finishes[name]})
	}
	return all
}

// percentiles summarizes a histogram during one interval. The values are 0 if nothing was counted.
type percentiles struct {
	title       string
	median, p99 time.Duration
}

func percentilesBetween(before, now []chartCounts) (all []percentiles) {
	for _, h := range now {
		if i := slices.IndexFunc(before, func(old chartCounts) bool { return old.title == h.title }); i >= 0 {
			h.Counts = h.Since(before[i].Counts)
		}
		all = append(all, percentiles{h.title, h.Quantile(0.5), h.Quantile(0.99)})
	}
	return all
}

// percentileSeries holds the lines of one chart, in milliseconds.
type percentileSeries struct {
	Median []*float64 `json:"median"`
	P99    []*float64 `json:"p99"`
}

// percentileSeriesOf returns the lines of each chart, by title.
func percentileSeriesOf(samples []sample) map[string]percentileSeries {
	all := make(map[string]percentileSeries)
	for i, sample := range samples {
		for _, p := range sample.percentiles {
			lines, ok := all[p.title]
			if !ok {
				lines = percentileSeries{make([]*float64, len(samples)), make([]*float64, len(samples))}
				all[p.title] = lines
			}
			lines.Median[i] = plotted(p.median, time.Millisecond, p.median > 0)
			lines.P99[i] = plotted(p.p99, time.Millisecond, p.p99 > 0)
		}
	}
	return all
}

// percentileView is the caption of a chart.
type percentileView struct{ Title, Latest string }

func percentileViewsOf(last sample) (all []percentileView) {
	for _, p := range last.percentiles {
		v := percentileView{p.title, "no samples"}
		if p.p99 > 0 {
			v.Latest = formatLatency(p.median, "0") + ", 99%: " + formatLatency(p.p99, "0")
		}
		all = append(all, v)
	}
	return all
}
