package admin

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/zeoraid/raidstorage"
)

// SetVerifier replaces Mirror.Verify.
func (s *Server) SetVerifier(v func(ctx context.Context, m *raidstorage.Mirror, q Request, progress func(Verify)) (*Report, error)) {
	s.verifier = v
}

// SetSampling has the numbers of the last hour taken more often, from the next record on.
func (s *Server) SetSampling(every time.Duration) { s.sampleInterval = every }

// Headline is what the page says first of a mirror.
func Headline(m Mirror) (tone, head, lead string) {
	t, head, lead := headline(m)
	return string(t), head, lead
}

// Buttons returns what the page offers for a backend, or with "" for all, each as its
// operation and what it says.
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

// News is what the page tells of the changes of a backend.
func News(b Backend) (lines []string) {
	for _, n := range stateEvents(b) {
		lines = append(lines, fmt.Sprintf("%d %s", n.Times, n.Text))
	}
	return lines
}

// Top is what the page says on top of a mirror: its headline, and what else must be known.
func Top(m Mirror) (head string, notes []string) {
	v := mirrorViewOf(m, viewContext{access: accessOpen, verdict: new(history).verdictFor(m)})
	return v.Head, v.Notes
}

// AfterScrubs is what the page says on top of m when these verifications in the background have
// ended, and what it tells of the last one.
func AfterScrubs(m Mirror, reports ...raidstorage.VerifyReport) (head, last string) {
	r := new(history)
	for _, report := range reports {
		r.observe(raidstorage.Event{Kind: raidstorage.EventScrub, Scrub: &report})
	}
	n := r.events[len(r.events)-1]
	return mirrorViewOf(m, viewContext{access: accessOpen, verdict: r.verdictFor(m)}).Head, string(n.Tone) + ": " + n.Text
}

// HintOf is what somebody is told to do about err.
func HintOf(err error) string { return failureOf(err).Hint }

// Collector returns the collector of the server's own metrics, without a server behind it.
func Collector() prometheus.Collector { return newCollector(new(Server)) }
