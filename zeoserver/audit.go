package zeoserver

import (
	"cmp"
	"context"
	"crypto/tls"
	"log/slog"
	"net"
	"os/user"
	"strings"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/gatewayproto"
	"github.com/zeoraid/raidstorage/internal/hostkey"
)

// This file logs who packs, undoes or deletes, and who is refused. A gateway logs such an action itself,
// because an older leader does not, and also names its client to the leader.

// credentials are what the connection proves about the client.
type credentials struct {
	host        bool // it came through the cluster port; set before serve
	certificate string
	limit       hostkey.Limit
	uid         string // on a Unix socket
}

// identify completes the credentials. It must follow the first read, which completes the TLS handshake.
func (c *conn) identify() (err error) {
	if unix, ok := withoutTLS(c.nc).(*net.UnixConn); ok {
		c.credentials.uid = peerUID(unix)
	}
	if secure, ok := c.nc.(interface{ ConnectionState() tls.ConnectionState }); ok {
		if chain := secure.ConnectionState().PeerCertificates; len(chain) > 0 {
			c.credentials.certificate = clipped(chain[0].Subject.CommonName)
			c.credentials.limit, err = hostkey.LimitOf(chain[0])
		}
	}
	return err
}

// caller is the client on whose behalf an action runs.
type caller struct {
	gatewayproto.Caller
	via string // the gateway that has forwarded the action
}

// caller returns the client of the connection or, for a gateway, the one that origin names.
func (c *conn) caller(origin *gatewayproto.Origin) (who caller) {
	who.From, who.Certificate, who.User = c.nc.RemoteAddr().String(), c.credentials.certificate, c.credentials.uid
	if who.User != "" {
		who.From = c.nc.LocalAddr().String() // the client's end of a Unix socket has no name
		if u, err := user.LookupId(who.User); err == nil {
			who.User = u.Username
		}
	}
	l := c.link()
	if l == nil || origin == nil || origin.Caller.From == "" {
		return who
	}
	named := origin.Caller
	if c.credentials.host {
		return caller{named, l.feed.shortName()}
	}
	// Any client can pose as a proxy, so it cannot replace what its own connection proves.
	return caller{gatewayproto.Caller{From: named.From, Certificate: who.Certificate, User: cmp.Or(who.User, named.User)}, who.From}
}

// audit logs an action. args are the attributes of its arguments.
func (s *Server) audit(level slog.Level, who caller, action, storage, outcome string, args ...any) {
	attrs := []any{"action", action}
	for _, a := range [][2]string{{"from", who.From}, {"certificate", who.Certificate}, {"user", who.User}, {"via", who.via}, {"storage", storage}} {
		if a[1] != "" {
			attrs = append(attrs, a[0], clipped(a[1]))
		}
	}
	s.cfg.Logger.Log(context.Background(), level, "audit", append(append(attrs, args...), "outcome", outcome)...)
}

// outcomeOf describes the end of an action. failure is the word for an error.
func outcomeOf(err error, failure string) string {
	if err != nil {
		return failure + ": " + printable(err.Error())
	}
	return "ok"
}

// At most maxRefusals are logged for one certificate in each refusalPeriod.
const (
	maxRefusals   = 10
	refusalPeriod = time.Minute
)

// refusals counts by certificate, so that one client cannot hide the refusals of the others. It has at most
// one entry for each certificate that was issued.
type refusals struct {
	mu     sync.Mutex
	counts map[string]refusalCount
}

type refusalCount struct {
	since              time.Time
	logged, suppressed int
}

// add reports whether a refusal is to be logged, and how many before it were not.
func (r *refusals) add(certificate string, now time.Time) (log bool, suppressed int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	n := r.counts[certificate]
	if now.Sub(n.since).Abs() >= refusalPeriod {
		n, suppressed = refusalCount{since: now}, n.suppressed
	}
	if log = n.logged < maxRefusals; log {
		n.logged++
	} else {
		n.suppressed++
	}
	r.counts[certificate] = n
	return log, suppressed
}

// auditRefusal logs a call that the client may not make, at a bounded rate.
func (c *conn) auditRefusal(action, storage, reason string) {
	log, suppressed := c.srv.refusals.add(c.credentials.certificate, c.srv.cfg.Clock())
	if !log {
		return
	}
	var args []any
	if suppressed > 0 {
		args = []any{"suppressed", suppressed}
	}
	c.srv.audit(slog.LevelWarn, c.caller(c.origin()), action, storage, "refused: "+reason, args...)
}

// maxAuditedUndos limits the tids in the log line of one transaction.
const maxAuditedUndos = 20

// removals is what distinguishes a transaction from an ordinary commit.
type removals struct {
	undone         []string // the first tids
	undos, deletes int
}

func (r *removals) note(o op) {
	switch o.kind {
	case opDelete:
		r.deletes++
	case opUndo:
		if r.undos++; r.undos <= maxAuditedUndos {
			r.undone = append(r.undone, o.prev.String())
		}
	}
}

func (r *removals) any() bool { return r.undos+r.deletes > 0 }

// auditFinish logs the finish of a transaction that undoes others or deletes objects. After an error it may
// have been committed nevertheless.
func (t *txn) auditFinish(err error) {
	r, c := &t.removals, t.c
	if !r.any() {
		return
	}
	who, outcome := c.caller(t.route.origin), outcomeOf(err, "unknown")
	if r.undos > 0 {
		c.srv.audit(slog.LevelInfo, who, "undo", c.store.name, outcome, "transactions", r.undos, "tids", strings.Join(r.undone, ","))
	}
	if r.deletes > 0 {
		c.srv.audit(slog.LevelInfo, who, "delete", c.store.name, outcome, "objects", r.deletes)
	}
}
