package admin

import (
	"fmt"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/plaintext"
)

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
