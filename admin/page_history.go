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
	sampleEvery = 10 * time.Second
	sampleCount = int(time.Hour / sampleEvery)
)

// sample is what a mirror did between two moments.
type sample struct {
	at             time.Time
	commits, loads float64 // a second
	copies         []copySample
}

type copySample struct {
	name    string
	latency time.Duration // of reads; 0 while not known
	lag     time.Duration // -1 while not known
}

// record is what is kept of one mirror.
type record struct {
	mu      sync.Mutex // guards the fields below
	samples []sample   // the oldest first, at most sampleCount
	news    []news     // the oldest first, at most newsCount
	packed  bool       // the end of a pack was noted since the last sample
	settled *Report    // the last verification that could tell whether the copies are the same
}

func (r *record) add(v sample) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.samples) == sampleCount {
		copy(r.samples, r.samples[1:])
		r.samples = r.samples[:sampleCount-1]
	}
	r.samples = append(r.samples, v)
}

// recorded returns copies of what is kept: nobody writes to what is in them.
func (r *record) recorded() ([]sample, []news) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return append([]sample(nil), r.samples...), append([]news(nil), r.news...)
}

// record begins to keep records of all mirrors, unless that was begun. It ends with Shutdown.
func (s *Server) record() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.recording || s.closing {
		return
	}
	s.recording = true
	for name, m := range s.cfg.Mirrors {
		events := m.Watch(s.ctx)
		s.running.Go(func() { s.keep(name, m, events) })
	}
}

// keep takes a sample now and then, and notes what happens, until the events end.
func (s *Server) keep(name string, m *raidstorage.Mirror, events <-chan raidstorage.Event) {
	r := s.records[name]
	ticker := time.NewTicker(s.sampling)
	defer ticker.Stop()
	before, at := m.Status(), s.cfg.Clock()
	for {
		select {
		case e, ok := <-events:
			if !ok {
				return
			}
			r.event(e)
		case <-ticker.C:
			now, then := m.Status(), at
			at = s.cfg.Clock()
			r.add(sampleOf(before, now, at, at.Sub(then)))
			if !s.packing(name) {
				r.packedElsewhere(before, now, at)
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
		c := copySample{name: b.Name, latency: b.Latency, lag: b.Lag}
		if b.State != raidstorage.StateInSync {
			c.latency = 0 // nobody reads from it
		}
		if b.LastTID == 0 && b.LagTransactions != 0 {
			c.lag = -1
		}
		v.copies = append(v.copies, c)
	}
	if seconds := took.Seconds(); seconds > 0 {
		v.commits, v.loads = float64(commits)/seconds, float64(loads)/seconds
	}
	return v
}

// series are the samples of a mirror as the page's script draws them: one number for each
// moment, null where none is known.
type series struct {
	Times   []int64      `json:"times"` // in milliseconds of Unix time
	Commits []float64    `json:"commits"`
	Loads   []float64    `json:"loads"`
	Copies  []copySeries `json:"copies"`
}

type copySeries struct {
	Name    string     `json:"name"`
	Latency []*float64 `json:"latency"` // in milliseconds
	Lag     []*float64 `json:"lag"`     // in seconds
}

func seriesOf(samples []sample) series {
	v := series{Times: []int64{}, Commits: []float64{}, Loads: []float64{}, Copies: []copySeries{}}
	if len(samples) == 0 {
		return v
	}
	place := make(map[string]int) // those of now; who has left is of no interest any more
	for i, c := range samples[len(samples)-1].copies {
		place[c.name] = i
		v.Copies = append(v.Copies, copySeries{Name: plain(c.name), Latency: make([]*float64, len(samples)), Lag: make([]*float64, len(samples))})
	}
	for i, sample := range samples {
		v.Times = append(v.Times, sample.at.UnixMilli())
		v.Commits, v.Loads = append(v.Commits, round(sample.commits)), append(v.Loads, round(sample.loads))
		for _, c := range sample.copies {
			at, there := place[c.name]
			if there && c.latency > 0 {
				ms := round(c.latency.Seconds() * 1000)
				v.Copies[at].Latency[i] = &ms
			}
			if there && c.lag >= 0 {
				seconds := round(c.lag.Seconds())
				v.Copies[at].Lag[i] = &seconds
			}
		}
	}
	return v
}

// round keeps three digits behind the point, which is more than a chart shows.
func round(v float64) float64 { return float64(int64(v*1000+0.5)) / 1000 }

// hour answers with the series of all mirrors, by name.
func (s *Server) hour(w http.ResponseWriter, r *http.Request) {
	all := make(map[string]series)
	for name, r := range s.records {
		samples, _ := r.recorded()
		all[plain(name)] = seriesOf(samples)
	}
	w.Header().Set("Content-Type", "application/json")
	answer(w, all)
}

// newsCount is how much of what happened to a mirror is kept, newsShown how much of that, and of
// what its backends tell, the page shows.
const (
	newsCount = 50
	newsShown = 12
)

// news is something that happened, in words.
type news struct {
	At    time.Time
	Tone  tone
	Text  string
	Times int // how often it happened in a row, At being the last time
}

func (r *record) note(at time.Time, t tone, text string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.news) == newsCount {
		copy(r.news, r.news[1:])
		r.news = r.news[:newsCount-1]
	}
	r.news = append(r.news, news{At: at, Tone: t, Text: plain(text), Times: 1})
}

// event notes what no backend's history tells.
func (r *record) event(e raidstorage.Event) {
	switch e.Kind {
	case raidstorage.EventChange:
		r.note(e.Time, toneCalm, "Configuration changed: "+e.Reason)
	case raidstorage.EventRoom:
		t, text := toneWell, "%s has enough disk space again: %s"
		if e.LowRoom {
			t, text = toneWarn, "%s is low on disk space: %s"
		}
		r.note(e.Time, t, fmt.Sprintf(text, e.Backend, e.Reason))
	case raidstorage.EventWarning:
		t := toneWarn
		if e.Cleared {
			t = toneWell
		}
		r.note(e.Time, t, capital(e.String()))
	case raidstorage.EventRepair:
		r.note(e.Time, toneWarn, "Repaired: "+e.Reason)
	case raidstorage.EventScrub:
		r.compared(e.Time, "Scrub finished", reportOf(*e.Scrub))
	}
}

// compared notes what a verification found.
func (r *record) compared(at time.Time, how string, report *Report) {
	r.settle(report)
	t, text := toneWell, report.verdict()
	switch f := report.differences(); {
	case f != nil && f.Kind == KindDifferent:
		t, text = toneBad, f.Text
	case f != nil:
		t, text = toneWarn, f.Text
	case report.Alone():
		t = toneCalm
	}
	r.note(at, t, how+": "+text)
}

// settle keeps a report that tells whether the copies differ, and returns the latest that does.
// One that had nothing to compare, or could not read all, does not make an earlier one untrue.
func (r *record) settle(report *Report) *Report {
	r.mu.Lock()
	defer r.mu.Unlock()
	if report == nil || r.settled != nil && report.Ended.Before(r.settled.Ended) {
		return r.settled
	}
	if f := report.differences(); f != nil && f.Kind == KindDifferent || f == nil && !report.Alone() {
		short := *report
		short.Listed = nil // may be long
		r.settled = &short
	}
	return r.settled
}

// latest returns the last report that tells whether the copies of m differ, nil if there is none.
// That of the background may be older than this process.
func (r *record) latest(m Mirror) *Report {
	if m.Scrub == nil {
		return r.settle(nil)
	}
	return r.settle(m.Scrub.Last)
}

// differ tells whether a verification found that copies hold different things. Files that all of
// them lack are told of where the membership names them.
func (r *Report) differ() bool {
	if r == nil || r.onlyLost() {
		return false
	}
	f := r.differences()
	return f != nil && f.Kind == KindDifferent
}

// packedElsewhere notes a pack that a client of the database asked for.
func (r *record) packedElsewhere(before, now raidstorage.Status, at time.Time) {
	r.mu.Lock()
	told := r.packed
	r.packed = false
	r.mu.Unlock()
	if !told && before.Membership.PackHorizon != now.Membership.PackHorizon {
		r.note(at, toneCalm, "Packed by a client: old revisions were removed")
	}
}

// packing tells whether a pack is under way that the control was asked for.
func (s *Server) packing(mirror string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.jobs[jobKey{OpPack, mirror, ""}] != nil
}

// ended notes what came of an operation that the control was asked for, where no backend's
// history tells it.
func (s *Server) ended(j *job) {
	r := s.records[j.key.mirror]
	if r == nil || j.asked.DryRun {
		return
	}
	at := s.cfg.Clock()
	switch f := failureOf(j.err); {
	case f != nil && f.Kind == KindClosed:
		if j.key.op == OpVerify && s.ctx.Err() == nil {
			r.note(at, toneCalm, "Verification canceled: the client that requested it disconnected")
		}
	case f != nil && j.key.backend != "":
		r.note(at, toneWarn, fmt.Sprintf("%s %s failed: %s", capital(string(j.key.op)), j.key.backend, reason(j.key.backend, f.Text)))
	case f != nil:
		r.note(at, toneWarn, fmt.Sprintf("%s failed: %s", capital(string(j.key.op)), f.Text))
	case j.key.op == OpPack:
		text := "Packed: old revisions were removed"
		if j.freed != nil {
			text = fmt.Sprintf("Packed: freed %s on each backend", plaintext.Size(*j.freed))
		}
		r.mu.Lock()
		r.packed = true
		r.mu.Unlock()
		r.note(at, toneWell, text)
		last := s.cfg.Mirrors[j.key.mirror].Status().LastTID
		if hint := futureHint(raidstorage.TID(j.asked.Through), last, at); hint != "" {
			r.note(at, toneWarn, capital(hint))
		}
	case j.report != nil:
		r.compared(at, "Verified", j.report)
	}
}

// newsOf tells the latest of what happened, the newest first: what was noted, and the changes of
// the backends' states.
func newsOf(m Mirror, noted []news) []news {
	all := slices.Clone(noted)
	for _, b := range m.Backends {
		all = append(all, changes(b)...)
	}
	slices.SortStableFunc(all, func(a, b news) int { return b.At.Compare(a.At) })
	return all[:min(len(all), newsShown)]
}

// changes tells the history of a backend, without what goes without saying: that a doubt came
// before a failure, and a try before its end. What repeats itself is told once.
func changes(b Backend) (all []news) {
	for i, c := range b.History {
		last := i == len(b.History)-1
		n := news{At: c.Time, Times: 1}
		if n.Tone, n.Text = change(b.Name, c); n.Text == "" || c.To == suspect && !last && b.History[i+1].To == failed {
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

// awaitsComparison is the reason with which a backend that is enabled again passes through the state failed,
// before its recovery starts. Nothing has gone wrong.
const awaitsComparison = "re-enabled by an operator; resync pending"

func change(name string, c Change) (tone, string) {
	why := reason(name, c.Reason)
	name = plain(name)
	switch {
	case c.From == c.To, c.To == recovering: // a repair, which was noted; a try, whose end tells more
		return "", ""
	case c.To == failed && c.Reason == awaitsComparison:
		return "", ""
	case c.To == inSync && c.From == recovering:
		return toneWell, name + " has recovered and is in sync"
	case c.To == inSync:
		return toneWell, name + " is in sync"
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
		return toneCalm, name + " is ready as a spare"
	}
	return toneCalm, name + " is replicating asynchronously"
}
