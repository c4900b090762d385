package admin

import (
	"errors"
	"net/http"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/text/present"
)

// maxFindingsShown bounds the findings on the page.
const maxFindingsShown = 20

// verificationView is the result of a verification or a scrub.
type verificationView struct {
	Report
	Tone        present.Tone
	Text, Short string
}

// referencesView is the result of a check for dangling references.
type referencesView struct {
	References
	At time.Time
}

// Rows returns the references that the page lists.
func (v *referencesView) Rows() []DanglingReference {
	return slices.Concat(v.Listed, v.ListedUnresolved)
}

func (s *Server) fillVerification(_ *http.Request, v *consoleView) *Failure {
	m := v.status.Mirrors[slices.IndexFunc(v.status.Mirrors, func(m Mirror) bool { return m.Name == v.Mirror })]
	v.Verification, v.References = s.lastVerification(m), s.lastReferences(m.Name)
	v.Tasks = verifyTasks(m)
	v.Actions = slices.DeleteFunc(mirrorActions(m), func(a action) bool { return a.Op != OpVerify })
	v.Unfinished = s.entry(m.Name).history.lastResults().unfinished
	return nil
}

// lastVerification returns the latest verification or scrub of m, or nil.
func (s *Server) lastVerification(m Mirror) *verificationView {
	r := s.entry(m.Name).history.lastResults().report
	if m.Scrub != nil && m.Scrub.Last != nil && (r == nil || m.Scrub.Last.Ended.After(r.Ended)) {
		r = m.Scrub.Last
	}
	if r == nil {
		return nil
	}
	t, text := describeVerification(r)
	v := &verificationView{Report: *r, Tone: t, Text: capitalize(plain(text))}
	v.Short = map[present.Tone]string{
		present.OK:      "passed",
		present.Neutral: "nothing to compare",
		present.Warn:    "incomplete",
		present.Bad:     "problems found",
	}[t]
	if t == present.OK {
		v.Short += r.blobCaveat()
	}
	v.Listed = r.Listed[:min(len(r.Listed), maxFindingsShown)]
	return v
}

// lastReferences returns the dangling references that the latest verification or usage scan of a
// mirror has found, or nil if none has checked them.
func (s *Server) lastReferences(mirror string) (v *referencesView) {
	if r := s.entry(mirror).history.lastResults().report; r != nil && r.References != nil {
		v = &referencesView{*r.References, r.Ended}
	}
	if u := s.usageState(mirror).Last; u != nil && (v == nil || u.Ended.After(v.At)) {
		v = &referencesView{u.References, u.Ended}
	}
	return v
}

// describeVerification returns the severity and the summary of a verification's result.
func describeVerification(report *Report) (present.Tone, string) {
	switch f := report.differences(); {
	case f != nil && f.Kind == KindDifferent:
		return present.Bad, f.Text
	case f != nil:
		return present.Warn, f.Text
	case report.Alone():
		return present.Neutral, report.verdict()
	}
	return present.OK, report.verdict()
}

// jobResults holds the results of the latest jobs of the admin API that the views show.
type jobResults struct {
	report      *Report   // of a verification
	unfinished  time.Time // the start of a later verification that has ended without a report
	scanFailure *Failure  // of a usage scan; nil if it succeeded
}

// lastResults returns no results if r is nil, as it is for a mirror that a reload has just removed.
func (r *history) lastResults() jobResults {
	if r == nil {
		return jobResults{}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.results
}

func (r *history) keepResults(j *job) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if j.report != nil {
		r.results.report, r.results.unfinished = j.report, time.Time{}
	} else if j.key.op == OpVerify {
		r.results.unfinished = j.started
	}
	if j.key.op == OpUsage {
		r.results.scanFailure = nil
		if !errors.Is(j.err, errScanCanceled) {
			r.results.scanFailure = failureOf(j.err)
		}
	}
}
