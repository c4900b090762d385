package admin

import (
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/process/autopack"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/internal/text/present"
	"github.com/zeoraid/raidstorage/storage"
)

// The Server keeps the samples of the last hour and the recent events in memory, for the status
// page.
const (
	defaultSampleInterval = 10 * time.Second
	maxSamples            = int(time.Hour / defaultSampleInterval)
)

// sample is the activity of a mirror during one interval.
type sample struct {
	at             time.Time
	commits, loads float64       // per second
	commitLatency  time.Duration // the mean; 0 if no client has committed
	backends       []backendSample
	percentiles    []percentiles
}

type backendSample struct {
	name    string
	latency time.Duration // of reads; 0 if unknown
	lag     time.Duration // -1 if unknown
}

// history holds the samples and events of one mirror.
type history struct {
	mu          sync.Mutex  // guards the fields below
	samples     []sample    // oldest first, at most maxSamples
	events      []pageEvent // oldest first, at most maxEvents
	packed      storage.TID // packs up to this pack time are recorded
	lastVerdict *Report     // the last conclusive verification
	results     jobResults
}

func (r *history) addSample(v sample) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.samples = appendLatest(r.samples, v, maxSamples)
}

// appendLatest appends v, and drops the oldest elements beyond limit.
func appendLatest[T any](all []T, v T, limit int) []T {
	return append(slices.Delete(all, 0, max(0, len(all)+1-limit)), v)
}

// snapshot returns copies of the samples and events. Their elements are immutable.
func (r *history) snapshot() ([]sample, []pageEvent) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.samples), slices.Clone(r.events)
}

// startRecording starts recording the history of all mirrors until Shutdown. Further calls do
// nothing.
func (s *Server) startRecording() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.recording || s.closing {
		return
	}
	s.recording = true
	if !s.delegate {
		s.running.Go(s.recordGrowth)
	}
	for name, e := range s.entries() {
		s.startHistory(name, e)
	}
}

// startHistory records the history of a mirror for as long as it is open. The caller holds s.mu.
func (s *Server) startHistory(name string, e mirrorEntry) {
	if !e.isClosed() {
		events := e.mirror.Watch(s.ctx)
		s.running.Go(func() { s.recordHistory(name, e.mirror, e.history, events) })
	}
}

// recordHistory records the samples and events of a mirror until events is closed.
func (s *Server) recordHistory(name string, m *raidstorage.Mirror, r *history, events <-chan raidstorage.Event) {
	ticker := time.NewTicker(s.sampleInterval)
	defer ticker.Stop()
	before, served, at := m.Status(), s.served()[name], s.cfg.Clock()
	histograms := histogramsOf(m, served)
	scheduled := at     // runs of the schedule up to then are recorded
	var cut storage.TID // the time of the latest pack; the horizon will not do, because a resync can raise it too
	for {
		select {
		case e, ok := <-events:
			if !ok {
				return
			}
			r.observe(e)
			if e.Kind == raidstorage.EventPack && e.Pack.Cut != 0 {
				cut = e.Pack.Through
			}
		case <-ticker.C:
			now, servedBefore, then := m.Status(), served, at
			served, at = s.served()[name], s.cfg.Clock()
			v := sampleOf(before, now, at, at.Sub(then))
			ownBefore := servedBefore.Commits - servedBefore.Standby.ForwardedCommits
			if n := served.Commits - served.Standby.ForwardedCommits - ownBefore; n > 0 {
				v.commitLatency = (served.CommitTime - servedBefore.CommitTime) / time.Duration(n)
			}
			if !served.Start.IsZero() && at.After(then) { // the backends also count the reads that a commit causes
				v.loads = float64(max(0, served.Loads-servedBefore.Loads)) / at.Sub(then).Seconds()
			}
			earlier := histograms
			histograms = histogramsOf(m, served)
			v.percentiles = percentilesBetween(earlier, histograms)
			r.addSample(v)
			schedule := s.entry(name).scheduler.Status()
			if schedule != nil && schedule.Last != nil && schedule.Last.Ended.After(scheduled) {
				scheduled = schedule.Last.Ended
				r.addScheduledPack(*schedule.Last)
				r.markPacked(m.Status().Membership.PackHorizon) // the run may have ended after now was read
			}
			// The admin API and the schedule record their own packs when they end.
			if now.Pack == nil && !s.isPacking(name) && (schedule == nil || schedule.Started.IsZero()) && r.markPacked(cut) {
				r.addEvent(at, present.Neutral, "Packed by a client")
			}
			before = now
		}
	}
}

// sampleOf computes a sample from two statuses. Every in-sync backend counts a commit, but only one
// counts a load.
func sampleOf(before, now raidstorage.Status, at time.Time, took time.Duration) sample {
	v := sample{at: at}
	old := make(map[string]raidstorage.Counters)
	for _, b := range before.Backends {
		old[b.Name] = b.Counters
	}
	var commits, loads int64
	for _, b := range now.Backends {
		// The counters of a replaced backend restart at 0.
		if b.Role == storage.RoleFull {
			commits = max(commits, b.Counters.Commits-old[b.Name].Commits)
		}
		loads += max(0, b.Counters.Loads-old[b.Name].Loads)
		lag := present.Behind(at, b.State.String(), time.Duration(b.Lag), changesOf(b.History))
		c := backendSample{name: b.Name, latency: time.Duration(b.Latency), lag: lag}
		if b.State != raidstorage.StateInSync {
			c.latency = 0 // it serves no reads
		}
		if b.LastTID == 0 && b.LagTransactions != 0 {
			c.lag = -1
		}
		v.backends = append(v.backends, c)
	}
	if seconds := took.Seconds(); seconds > 0 {
		v.commits, v.loads = float64(commits)/seconds, float64(loads)/seconds
	}
	return v
}

// series holds the samples of a mirror in the form that the page's script plots: one value per
// time, or null if it is unknown.
type series struct {
	Times         []int64         `json:"times"` // in milliseconds of Unix time
	Commits       []float64       `json:"commits"`
	Loads         []float64       `json:"loads"`
	CommitLatency []*float64      `json:"commit_latency"` // in milliseconds
	Backends      []backendSeries `json:"copies"`
	Growth        growthSeries    `json:"growth"`

	Percentiles map[string]percentileSeries `json:"percentiles,omitempty"` // by the title of the chart
}

type growthSeries struct {
	Times []int64 `json:"times"`
	Sizes []int64 `json:"sizes"` // in bytes
}

type backendSeries struct {
	Name    string     `json:"name"`
	Latency []*float64 `json:"latency"` // in milliseconds
	Lag     []*float64 `json:"lag"`     // in seconds
}

func seriesOf(samples []sample) series {
	v := series{Times: []int64{}, Commits: []float64{}, Loads: []float64{}, Backends: []backendSeries{}}
	if len(samples) == 0 {
		return v
	}
	v.Percentiles = percentileSeriesOf(samples)
	place := make(map[string]int) // only the current backends are plotted
	for i, c := range samples[len(samples)-1].backends {
		place[c.name] = i
		v.Backends = append(v.Backends, backendSeries{
			Name:    plain(c.name),
			Latency: make([]*float64, len(samples)),
			Lag:     make([]*float64, len(samples)),
		})
	}
	for i, sample := range samples {
		v.Times = append(v.Times, sample.at.UnixMilli())
		v.Commits, v.Loads = append(v.Commits, round(sample.commits)), append(v.Loads, round(sample.loads))
		v.CommitLatency = append(v.CommitLatency, plotted(sample.commitLatency, time.Millisecond, sample.commitLatency > 0))
		for _, c := range sample.backends {
			if at, there := place[c.name]; there {
				v.Backends[at].Latency[i] = plotted(c.latency, time.Millisecond, c.latency > 0)
				v.Backends[at].Lag[i] = plotted(c.lag, time.Second, c.lag >= 0)
			}
		}
	}
	return v
}

// plotted returns d in the given unit, or nil if it is unknown.
func plotted(d, unit time.Duration, known bool) *float64 {
	if !known {
		return nil
	}
	return new(round(float64(d) / float64(unit)))
}

// round keeps three decimal places, which is more than a chart shows.
func round(v float64) float64 { return float64(int64(v*1000+0.5)) / 1000 }

// serveSeries responds with the series of all mirrors, by name.
func (s *Server) serveSeries(w http.ResponseWriter, r *http.Request) {
	all := make(map[string]series)
	for name, e := range s.entries() {
		samples, _ := e.history.snapshot()
		v := seriesOf(samples)
		v.Growth = growthSeries{Times: []int64{}, Sizes: []int64{}}
		for _, size := range s.growthOf(name) {
			v.Growth.Times, v.Growth.Sizes = append(v.Growth.Times, size.Time.UnixMilli()), append(v.Growth.Sizes, size.Bytes)
		}
		all[plain(name)] = v
	}
	w.Header().Set("Content-Type", "application/json")
	writeJSON(w, all)
}

// maxEvents bounds the events that are kept per mirror. maxEventsShown bounds those on the page,
// including the state changes of backends.
const (
	maxEvents      = 50
	maxEventsShown = 12
)

// pageEvent is an entry in the page's list of recent events.
type pageEvent struct {
	At    time.Time
	Tone  present.Tone
	Text  string
	Times int // number of consecutive occurrences; At is the last one
}

func (r *history) addEvent(at time.Time, t present.Tone, text string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.events = appendLatest(r.events, pageEvent{At: at, Tone: t, Text: plain(text), Times: 1}, maxEvents)
}

// observe records the events that are not part of a backend's own history.
func (r *history) observe(e raidstorage.Event) {
	switch e.Kind {
	case raidstorage.EventChange:
		r.addEvent(e.Time, present.Neutral, "Configuration changed: "+e.Reason)
	case raidstorage.EventRoom:
		t, text := present.OK, "%s has enough disk space again: %s"
		if e.LowRoom {
			t, text = present.Warn, "%s is low on disk space: %s"
		}
		r.addEvent(e.Time, t, fmt.Sprintf(text, e.Backend, e.Reason))
	case raidstorage.EventWarning:
		t := present.Warn
		if e.Cleared {
			t = present.OK
		}
		r.addEvent(e.Time, t, capitalize(e.String()))
	case raidstorage.EventRepair:
		r.addEvent(e.Time, present.Warn, "Repaired: "+e.Reason)
	case raidstorage.EventScrub:
		r.addVerification(e.Time, "Scrub finished", reportOf(*e.Scrub))
	}
}

// addVerification records the result of a verification.
func (r *history) addVerification(at time.Time, how string, report *Report) {
	r.updateVerdict(report)
	t, text := describeVerification(report)
	r.addEvent(at, t, how+": "+text)
}

// updateVerdict stores report if it is conclusive, and returns the latest conclusive report. A
// verification that had nothing to compare, or could not read everything, does not supersede an
// earlier result.
func (r *history) updateVerdict(report *Report) *Report {
	r.mu.Lock()
	defer r.mu.Unlock()
	if report == nil || r.lastVerdict != nil && report.Ended.Before(r.lastVerdict.Ended) {
		return r.lastVerdict
	}
	if f := report.differences(); f != nil && f.Kind == KindDifferent || f == nil && !report.Alone() {
		short := *report
		short.Listed = nil // the list may be long
		r.lastVerdict = &short
	}
	return r.lastVerdict
}

// verdictFor returns the latest conclusive verification of m, or nil. That may be a scrub from
// before this process started.
func (r *history) verdictFor(m Mirror) *Report {
	if m.Scrub == nil {
		return r.updateVerdict(nil)
	}
	return r.updateVerdict(m.Scrub.Last)
}

// foundDifferences reports whether the backends differ from each other or from a backup. Blobs that
// are missing on all backends do not count: they are reported from the membership record.
func (r *Report) foundDifferences() bool {
	if r == nil || r.identical() && r.Archives.Findings == 0 {
		return false
	}
	f := r.differences()
	return f != nil && f.Kind == KindDifferent
}

// markPacked marks the packs up to a pack time as recorded, and reports whether that is news.
func (r *history) markPacked(through storage.TID) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	later := through > r.packed
	r.packed = max(r.packed, through)
	return later
}

// addScheduledPack records a run of the pack schedule. A failure is recorded as its warning.
func (r *history) addScheduledPack(run autopack.Run) {
	if run.Result == autopack.ResultOK || run.Result == autopack.ResultLimited {
		r.addEvent(run.Ended, present.OK, "Packed on schedule: the database shrank by "+plaintext.Size(run.Freed))
	}
}

// isPacking reports whether a pack that the admin API has started is in progress.
func (s *Server) isPacking(mirror string) bool { return s.runningJob(OpPack, mirror) != nil }

// recordJob records the outcome of an admin operation, unless a backend's history shows it.
func (s *Server) recordJob(j *job) {
	e := s.entry(j.key.mirror)
	r := e.history
	if r == nil || j.request.DryRun || j.key.op == OpPath {
		return
	}
	r.keepResults(j)
	at := s.cfg.Clock()
	switch f := failureOf(j.err); {
	case f != nil && f.Kind == KindClosed:
		if j.key.op == OpVerify && !j.request.Detach && s.ctx.Err() == nil {
			r.addEvent(at, present.Neutral, "Verification canceled: the client that requested it disconnected")
		}
	case errors.Is(j.err, errVerifyCanceled):
		r.addEvent(at, present.Neutral, "Verification canceled")
	case errors.Is(j.err, errScanCanceled):
		r.addEvent(at, present.Neutral, "Usage scan canceled")
	case f != nil && j.key.backend != "":
		r.addEvent(at, present.Warn, fmt.Sprintf("%s %s failed: %s",
			capitalize(string(j.key.op)), j.key.backend, trimReason(j.key.backend, f.Text)))
	case f != nil:
		r.addEvent(at, present.Warn, fmt.Sprintf("%s failed: %s", capitalize(string(j.key.op)), f.Text))
	case j.key.op == OpPack:
		text := "Packed"
		if saving := j.saving; saving != nil {
			text += ": the database shrank by " + present.PackSaving(saving.Data, saving.Blobs, saving.Retained)
			if saving.KeepsOld && saving.Retained == 0 {
				text += "; " + present.OldFilesStay
			}
		}
		r.addEvent(at, present.OK, text)
		for _, note := range j.notes {
			r.addEvent(at, present.Neutral, capitalize(note))
		}
		for _, warning := range j.warnings {
			r.addEvent(at, present.Warn, capitalize(warning))
		}
		last := e.mirror.Status().LastTID
		if hint := futureHint(storage.TID(j.request.Through), last, at); hint != "" {
			r.addEvent(at, present.Warn, capitalize(hint))
		}
	case j.key.op == OpUsage:
		r.addEvent(at, present.Neutral, "Usage scan finished")
	case j.rewinds[j.key.mirror] != nil:
		r.addEvent(at, present.Warn, capitalize(rewindsSummary(j.rewinds)))
	case j.rewind != nil:
		r.addEvent(at, present.Warn, capitalize(j.rewind.summary()))
	case j.report != nil:
		r.addVerification(at, "Verified", j.report)
	}
}
