package admin

// guard gives every request an auditRecord, so that no route can be left out of the audit trail. A job logs
// its start and its end, because it may outlive its request, or its process.

import (
	"context"
	"encoding/json"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"path"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/access/hostkey"
	"github.com/zeoraid/raidstorage/internal/access/localuser"
)

// Limits of the lines about callers that have no access. One address cannot use up the lines of the others.
const (
	refusalPeriod      = time.Minute
	refusalsPerAddress = 10
	refusalsInAll      = 100
	maxRefusalText     = 200
)

// caller identifies the origin of a request. Hosts exchange it, so it may only gain fields.
type caller struct {
	From        string `json:"from"`
	Certificate string `json:"certificate,omitempty"`
	User        string `json:"user,omitempty"`
	via         string
}

// callerOf returns the caller of r. It believes no header, except one from another host.
func callerOf(r *http.Request) caller {
	if peer := forwardedOn(r); peer != nil {
		c := forwardedCallOf(r).caller
		c.via = peer.host
		return c
	}
	c := caller{From: r.RemoteAddr}
	if state := sessionOf(r); state != nil && len(state.PeerCertificates) > 0 {
		c.Certificate = hostkey.NameOf(state.PeerCertificates[0])
	}
	if conn, ok := r.Context().Value(connKey{}).(*net.UnixConn); ok {
		c.From, c.User = "socket", localuser.OfPeer(conn) // the peer chooses its own address
	}
	return c
}

// auditRecord wraps the response to a request, to learn of its rejection.
type auditRecord struct {
	http.ResponseWriter
	s         *Server
	r         *http.Request
	body      Request
	rejection *Failure // set by reject
	forwarded bool
}

// Unwrap is for http.ResponseController.
func (a *auditRecord) Unwrap() http.ResponseWriter { return a.ResponseWriter }

// auditOf returns the record of a response that has passed guard.
func auditOf(w http.ResponseWriter) *auditRecord { return w.(*auditRecord) }

// logger returns a logger with the action, the caller and the arguments.
func (a *auditRecord) logger() *slog.Logger {
	_, pattern := a.s.mux.Handler(a.r)
	action := path.Base(pattern)
	switch {
	case a.r.Method != http.MethodPost:
		action = "read"
	case pattern == "":
		action = "unknown"
	case pattern == "POST "+forceLeadPath:
		action = "force-lead"
	}
	c, attrs := callerOf(a.r), []any{"action", action}
	var mirror string
	if rest, ok := strings.CutPrefix(a.r.URL.Path, "/mirrors/"); ok {
		mirror = clip(path.Dir(rest))
	}
	for _, v := range [][2]string{{"from", c.From}, {"certificate", c.Certificate}, {"user", c.User}, {"via", c.via}, {"mirror", mirror}} {
		if v[1] != "" {
			attrs = append(attrs, v[0], v[1])
		}
	}
	var arguments map[string]any
	d := json.NewDecoder(strings.NewReader(a.body.String()))
	d.UseNumber()
	_ = d.Decode(&arguments) // String returns an object
	for _, name := range slices.Sorted(maps.Keys(arguments)) {
		attrs = append(attrs, name, arguments[name])
	}
	return a.s.cfg.Logger.With(attrs...)
}

func clip(text string) string { return text[:min(len(text), maxRefusalText)] }

// audit logs an outcome. l comes from [auditRecord.logger].
func audit(l *slog.Logger, level slog.Level, outcome string, attrs ...any) {
	l.Log(context.Background(), level, "audit", append([]any{"outcome", outcome}, attrs...)...)
}

// auditEnd logs the outcome of a job.
func auditEnd(l *slog.Logger, j *job) {
	var attrs []any
	switch {
	case j.rewinds != nil:
		attrs = []any{"result", rewindsSummary(j.rewinds)}
	case j.rewind != nil:
		attrs = []any{"result", j.rewind.summary()}
	case j.report != nil:
		attrs = []any{"result", j.report.result()}
	case j.difference != nil:
		attrs = []any{"result", strings.Join(j.difference, "; ")}
	}
	if j.err != nil {
		audit(l, slog.LevelWarn, "failed", append(attrs, "err", j.err)...)
	} else {
		audit(l, slog.LevelInfo, "succeeded", attrs...)
	}
}

// logRejection logs a request that had access, if its operation has not started.
func (a *auditRecord) logRejection() {
	switch {
	case a.rejection == nil:
	case a.forwarded: // the leader may have received it
		audit(a.logger(), slog.LevelWarn, "unknown", "err", a.rejection.Text)
	default:
		audit(a.logger(), slog.LevelWarn, "refused", "err", a.rejection.Text)
	}
}

// denied logs that the caller has no access, unless too many such lines were logged recently.
func (a *auditRecord) denied(why string) {
	address, _, _ := net.SplitHostPort(a.r.RemoteAddr)
	if forwardedOn(a.r) != nil {
		address, _, _ = net.SplitHostPort(callerOf(a.r).From)
	}
	if omitted, ok := a.s.refusals.allow(address, a.s.cfg.Clock()); ok && omitted > 0 {
		audit(a.logger(), slog.LevelWarn, "refused", "err", clip(why), "omitted", omitted)
	} else if ok {
		audit(a.logger(), slog.LevelWarn, "refused", "err", clip(why))
	}
}

// refusalLimit bounds the rate of the lines from [auditRecord.denied].
type refusalLimit struct {
	mu        sync.Mutex // guards the fields below
	since     time.Time
	total     int
	byAddress map[string]int
	omitted   int
}

// allow reports whether a line may be logged, and if so, how many were omitted since the last one.
func (l *refusalLimit) allow(address string, now time.Time) (omitted int, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.byAddress == nil || now.Sub(l.since) >= refusalPeriod {
		l.since, l.total, l.byAddress = now, 0, make(map[string]int)
	}
	if l.total == refusalsInAll || l.byAddress[address] == refusalsPerAddress {
		l.omitted++
		return 0, false
	}
	l.total++
	l.byAddress[address]++
	omitted, l.omitted = l.omitted, 0
	return omitted, true
}
