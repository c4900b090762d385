package admin

import (
	"fmt"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/plaintext"
)

// What the page shows of the time before it was opened is kept in memory: numbers of the last
// hour, and what happened.
const (
	defaultSampleInterval = 10 * time.Second
	maxSamples            = int(time.Hour / defaultSampleInterval)
)

// sample is what a mirror did between two moments.
type sample struct {
	at             time.Time
	commits, loads float64 // a second
	backends       []backendSample
}

type backendSample struct {
	name    string
	latency time.Duration // of reads; 0 while not known
	lag     time.Duration // -1 while not known
}

// history is what is kept of one mirror.
type history struct {
	mu          sync.Mutex  // guards the fields below
	samples     []sample    // the oldest first, at most maxSamples
	events      []pageEvent // the oldest first, at most maxEvents
	packed      bool        // the end of a pack was noted since the last sample
	lastVerdict *Report     // the last verification that could tell whether the copies are the same
}

func (r *history) addSample(v sample) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.samples) == maxSamples {
		copy(r.samples, r.samples[1:])
		r.samples = r.samples[:maxSamples-1]
	}
	r.samples = append(r.samples, v)
}

// snapshot returns copies of what is kept: nobody writes to what is in them.
func (r *history) snapshot() ([]sample, []pageEvent) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return append([]sample(nil), r.samples...), append([]pageEvent(nil), r.events...)
}

// startRecording begins to keep records of all mirrors, unless that was begun. It ends with Shutdown.
func (s *Server) startRecording() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.recording || s.closing {
		return
	}
	s.recording = true
	for name, m := range s.cfg.Mirrors {
		events := m.Watch(s.ctx)
		s.running.Go(func() { s.recordHistory(name, m, events) })
	}
}

// recordHistory takes a sample now and then, and notes what happens, until the events end.
func (s *Server) recordHistory(name string, m *raidstorage.Mirror, events <-chan raidstorage.Event) {
	r := s.histories[name]
	ticker := time.NewTicker(s.sampleInterval)
	defer ticker.Stop()
	before, at := m.Status(), s.cfg.Clock()
	for {
		select {
		case e, ok := <-events:
			if !ok {
				return
			}
			r.observe(e)
		case <-ticker.C:
			now, then := m.Status(), at
			at = s.cfg.Clock()
			r.addSample(sampleOf(before, now, at, at.Sub(then)))
			if !s.isPacking(name) {
				r.detectClientPack(before, now, at)
			}
			before = now
		}
	}
}

// sampleOf compares two moments. A commit is made by all that are in sync, a load by one.
func sampleOf(before, now raidstorage.Status, at time.Time, took time.Duration) sample {
	v := sample{at: at}
	old := make(map[string]raidstorage.Counters)
	for _, b := range before.Backends {
		old[b.Name] = b.Counters
	}
	var commits, loads int64
	for _, b := range now.Backends {
		// Where one was replaced its successor counts from 0.
		if b.Role == raidstorage.RoleFull {
			commits = max(commits, b.Counters.Commits-old[b.Name].Commits)
		}
		loads += max(0, b.Counters.Loads-old[b.Name].Loads)
		c := backendSample{name: b.Name, latency: b.Latency, lag: b.Lag}
		if b.State != raidstorage.StateInSync {
			c.latency = 0 // nobody reads from it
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

// series are the samples of a mirror as the page's script draws them: one number for each
// moment, null where none is known.
type series struct {
	Times    []int64         `json:"times"` // in milliseconds of Unix time
	Commits  []float64       `json:"commits"`
	Loads    []float64       `json:"loads"`
	Backends []backendSeries `json:"copies"`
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
	place := make(map[string]int) // those of now; who has left is of no interest any more
	for i, c := range samples[len(samples)-1].backends {
		place[c.name] = i
		v.Backends = append(v.Backends, backendSeries{Name: plain(c.name), Latency: make([]*float64, len(samples)), Lag: make([]*float64, len(samples))})
	}
	for i, sample := range samples {
		v.Times = append(v.Times, sample.at.UnixMilli())
		v.Commits, v.Loads = append(v.Commits, round(sample.commits)), append(v.Loads, round(sample.loads))
		for _, c := range sample.backends {
			at, there := place[c.name]
			if there && c.latency > 0 {
				ms := round(c.latency.Seconds() * 1000)
				v.Backends[at].Latency[i] = &ms
			}
			if there && c.lag >= 0 {
				seconds := round(c.lag.Seconds())
				v.Backends[at].Lag[i] = &seconds
			}
		}
	}
	return v
}

// round keeps three digits behind the point, which is more than a chart shows.
func round(v float64) float64 { return float64(int64(v*1000+0.5)) / 1000 }

// serveSeries answers with the series of all mirrors, by name.
func (s *Server) serveSeries(w http.ResponseWriter, r *http.Request) {
	all := make(map[string]series)
	for name, r := range s.histories {
		samples, _ := r.snapshot()
		all[plain(name)] = seriesOf(samples)
	}
	w.Header().Set("Content-Type", "application/json")
	writeJSON(w, all)
}

// maxEvents is how much of what happened to a mirror is kept, maxEventsShown how much of that, and of
// what its backends tell, the page shows.
const (
	maxEvents      = 50
	maxEventsShown = 12
)

// pageEvent is something that happened, in words.
type pageEvent struct {
	At    time.Time
	Tone  tone
	Text  string
	Times int // how often it happened in a row, At being the last time
}

func (r *history) addEvent(at time.Time, t tone, text string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.events) == maxEvents {
		copy(r.events, r.events[1:])
		r.events = r.events[:maxEvents-1]
	}
	r.events = append(r.events, pageEvent{At: at, Tone: t, Text: plain(text), Times: 1})
}

// observe notes what no backend's history tells.
func (r *history) observe(e raidstorage.Event) {
	switch e.Kind {
	case raidstorage.EventChange:
		r.addEvent(e.Time, toneNeutral, "Configuration changed: "+e.Reason)
	case raidstorage.EventRoom:
		t, text := toneOK, "%s has enough disk space again: %s"
		if e.LowRoom {
			t, text = toneWarn, "%s is low on disk space: %s"
		}
		r.addEvent(e.Time, t, fmt.Sprintf(text, e.Backend, e.Reason))
	case raidstorage.EventWarning:
		t := toneWarn
		if e.Cleared {
			t = toneOK
		}
		r.addEvent(e.Time, t, capitalize(e.String()))
	case raidstorage.EventRepair:
		r.addEvent(e.Time, toneWarn, "Repaired: "+e.Reason)
	case raidstorage.EventScrub:
		r.addVerification(e.Time, "Scrub finished", reportOf(*e.Scrub))
	}
}

// addVerification notes what a verification found.
func (r *history) addVerification(at time.Time, how string, report *Report) {
	r.updateVerdict(report)
	t, text := toneOK, report.verdict()
	switch f := report.differences(); {
	case f != nil && f.Kind == KindDifferent:
		t, text = toneBad, f.Text
	case f != nil:
		t, text = toneWarn, f.Text
	case report.Alone():
		t = toneNeutral
	}
	r.addEvent(at, t, how+": "+text)
}

// updateVerdict keeps a report that tells whether the copies differ, and returns the latest that does.
// One that had nothing to compare, or could not read all, does not make an earlier one untrue.
func (r *history) updateVerdict(report *Report) *Report {
	r.mu.Lock()
	defer r.mu.Unlock()
	if report == nil || r.lastVerdict != nil && report.Ended.Before(r.lastVerdict.Ended) {
		return r.lastVerdict
	}
	if f := report.differences(); f != nil && f.Kind == KindDifferent || f == nil && !report.Alone() {
		short := *report
		short.Listed = nil // may be long
		r.lastVerdict = &short
	}
	return r.lastVerdict
}

// verdictFor returns the last report that tells whether the copies of m differ, nil if there is none.
// That of the background may be older than this process.
func (r *history) verdictFor(m Mirror) *Report {
	if m.Scrub == nil {
		return r.updateVerdict(nil)
	}
	return r.updateVerdict(m.Scrub.Last)
}

// foundDifferences tells whether a verification found that copies hold different things. Files that all of
// them lack are told of where the membership names them.
func (r *Report) foundDifferences() bool {
	if r == nil || r.onlyLost() {
		return false
	}
	f := r.differences()
	return f != nil && f.Kind == KindDifferent
}

// detectClientPack notes a pack that a client of the database asked for.
func (r *history) detectClientPack(before, now raidstorage.Status, at time.Time) {
	r.mu.Lock()
	recorded := r.packed
	r.packed = false
	r.mu.Unlock()
	if !recorded && before.Membership.PackHorizon != now.Membership.PackHorizon {
		r.addEvent(at, toneNeutral, "Packed by a client: old revisions were removed")
	}
}

// isPacking tells whether a pack is under way that the control was asked for.
func (s *Server) isPacking(mirror string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.jobs[jobKey{OpPack, mirror, ""}] != nil
}

// recordJob notes what came of an operation that the control was asked for, where no backend's
// history tells it.
func (s *Server) recordJob(j *job) {
	r := s.histories[j.key.mirror]
	if r == nil || j.request.DryRun {
		return
	}
	at := s.cfg.Clock()
	switch f := failureOf(j.err); {
	case f != nil && f.Kind == KindClosed:
		if j.key.op == OpVerify && s.ctx.Err() == nil {
			r.addEvent(at, toneNeutral, "Verification canceled: the client that requested it disconnected")
		}
	case f != nil && j.key.backend != "":
		r.addEvent(at, toneWarn, fmt.Sprintf("%s %s failed: %s", capitalize(string(j.key.op)), j.key.backend, trimReason(j.key.backend, f.Text)))
	case f != nil:
		r.addEvent(at, toneWarn, fmt.Sprintf("%s failed: %s", capitalize(string(j.key.op)), f.Text))
	case j.key.op == OpPack:
		text := "Packed: old revisions were removed"
		if j.freed != nil {
			text = fmt.Sprintf("Packed: freed %s on each backend", plaintext.Size(*j.freed))
		}
		r.mu.Lock()
		r.packed = true
		r.mu.Unlock()
		r.addEvent(at, toneOK, text)
		last := s.cfg.Mirrors[j.key.mirror].Status().LastTID
		if hint := futureHint(raidstorage.TID(j.request.Through), last, at); hint != "" {
			r.addEvent(at, toneWarn, capitalize(hint))
		}
	case j.report != nil:
		r.addVerification(at, "Verified", j.report)
	}
}

// recentEvents tells the latest of what happened, the newest first: what was noted, and the changes of
// the backends' states.
func recentEvents(m Mirror, events []pageEvent) []pageEvent {
	all := slices.Clone(events)
	for _, b := range m.Backends {
		all = append(all, stateEvents(b)...)
	}
	slices.SortStableFunc(all, func(a, b pageEvent) int { return b.At.Compare(a.At) })
	return all[:min(len(all), maxEventsShown)]
}

// stateEvents tells the history of a backend, without what goes without saying: that a doubt came
// before a failure, and a try before its end. What repeats itself is told once.
func stateEvents(b Backend) (all []pageEvent) {
	for i, c := range b.History {
		last := i == len(b.History)-1
		n := pageEvent{At: c.Time, Times: 1}
		if n.Tone, n.Text = describeChange(b.Name, c); n.Text == "" || c.To == suspect && !last && b.History[i+1].To == failed {
			continue
		}
		if len(all) > 0 && all[len(all)-1].Text == n.Text {
			n.Times += all[len(all)-1].Times
			all = all[:len(all)-1]
		}
		all = append(all, n)
	}
	return all
}

// reenabledReason is the reason with which a backend that is enabled again passes through the state failed,
// before its recovery starts. Nothing has gone wrong.
const reenabledReason = "re-enabled by an operator; resync pending"

func describeChange(name string, c Change) (tone, string) {
	why := trimReason(name, c.Reason)
	name = plain(name)
	switch {
	case c.From == c.To, c.To == recovering: // a repair, which was noted; a try, whose end tells more
		return "", ""
	case c.To == failed && c.Reason == reenabledReason:
		return "", ""
	case c.To == inSync && c.From == recovering:
		return toneOK, name + " has recovered and is in sync"
	case c.To == inSync:
		return toneOK, name + " is in sync"
	case c.To == suspect:
		return toneWarn, fmt.Sprintf("A request to %s failed: %s", name, why)
	case c.To == failed && c.From == recovering:
		return toneBad, fmt.Sprintf("%s could not be recovered: %s", name, why)
	case c.To == failed:
		return toneBad, fmt.Sprintf("%s failed: %s", name, why)
	case c.To == disabled:
		return toneWarn, fmt.Sprintf("%s was disabled: %s", name, why)
	}
	if c.To == standby {
		return toneNeutral, name + " is ready as a spare"
	}
	return toneNeutral, name + " is replicating asynchronously"
}
