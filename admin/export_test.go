package admin

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/zeoraid/raidstorage"
)

// SetVerifier replaces Mirror.Verify.
func (s *Server) SetVerifier(v func(ctx context.Context, m *raidstorage.Mirror, q Request, progress func(Verify)) (*Report, error)) {
	s.verifier = v
}

// PostPaths returns the paths of all POST routes.
func (s *Server) PostPaths() []string { return slices.Sorted(maps.Keys(s.operations())) }

// SetSampling sets the sampling interval of the last hour's charts, starting with the next sample.
func (s *Server) SetSampling(every time.Duration) { s.sampleInterval = every }

// Headline returns the status page's headline for a mirror.
func Headline(m Mirror) (tone, head, lead string) {
	t, head, lead := headline(m, nil)
	return string(t), head, lead
}

// Buttons returns the operations that the page offers for a backend, with their descriptions. With
// "", it returns those for the whole mirror.
func Buttons(m Mirror, backend string) map[Op]string {
	all := mirrorActions(m)
	for _, b := range m.Backends {
		if b.Name == backend {
			all = backendActions(m, b)
		}
	}
	offered := make(map[Op]string)
	for _, a := range all {
		offered[a.Op] = strings.Join(a.Effects, " ")
	}
	return offered
}

// BackendEvents returns the page's lines about a backend's state changes.
func BackendEvents(b Backend) (lines []string) {
	for _, n := range stateEvents(b) {
		lines = append(lines, fmt.Sprintf("%d %s", n.Times, n.Text))
	}
	return lines
}

// Top returns the headline and notes that the page shows above a mirror.
func Top(m Mirror) (head string, notes []string) {
	v := mirrorViewOf(m, viewContext{access: accessOpen, verdict: new(history).verdictFor(m)})
	return v.Head, v.Notes
}

// AfterScrubs returns the page's headline for m after the given scrubs, and its event for the last
// scrub.
func AfterScrubs(m Mirror, reports ...raidstorage.VerifyReport) (head, last string) {
	r := new(history)
	for _, report := range reports {
		r.observe(raidstorage.Event{Kind: raidstorage.EventScrub, Scrub: &report})
	}
	n := r.events[len(r.events)-1]
	return mirrorViewOf(m, viewContext{access: accessOpen, verdict: r.verdictFor(m)}).Head, string(n.Tone) + ": " + n.Text
}

// HintOf returns the operator's hint for err.
func HintOf(err error) string { return failureOf(err).Hint }

// Collector returns the collector of the server's own metrics, without a server behind it.
func Collector() prometheus.Collector { return newCollector(new(Server)) }

// For tests that prepare the chart of the growth.
type (
	GrowthLog  = growthLog
	SizeSample = sizeSample
)
