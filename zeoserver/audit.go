package zeoserver

import (
	"cmp"
	"context"
	"crypto/tls"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/access/hostkey"
	"github.com/zeoraid/raidstorage/internal/access/localuser"
	"github.com/zeoraid/raidstorage/internal/zeo/gatewayproto"
)

// This file logs who packs, undoes or deletes, and who is refused. A gateway logs such an action itself,
// because the leader's log may be lost with its machine, and also names its client to the leader.

// credentials are what the connection proves about the client.
type credentials struct {
	host        bool // it came through the cluster port; set before serve
	certificate string
	limit       hostkey.Limit
	user        string // on a Unix socket
}

// identify completes the credentials. It must follow the first read, which completes the TLS handshake.
func (c *conn) identify() (err error) {
	if unix, ok := withoutTLS(c.nc).(*net.UnixConn); ok {
		c.credentials.user = localuser.OfPeer(unix)
	}
	if secure, ok := c.nc.(interface{ ConnectionState() tls.ConnectionState }); ok {
		if chain := secure.ConnectionState().PeerCertificates; len(chain) > 0 {
			c.credentials.certificate = clipped(hostkey.NameOf(chain[0]))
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
	who.From, who.Certificate, who.User = c.nc.RemoteAddr().String(), c.credentials.certificate, c.credentials.user
	if c.nc.RemoteAddr().Network() == "unix" {
		who.From = "socket" // the client chooses its own address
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

// audit logs an action. args are further attributes.
func (s *Server) audit(who caller, action, storage, outcome string, args ...any) {
	level := slog.LevelWarn
	if outcome == "started" || outcome == "forwarded" || outcome == "succeeded" {
		level = slog.LevelInfo
	}
	attrs := []any{"action", action}
	for _, a := range [][2]string{{"from", who.From}, {"certificate", who.Certificate}, {"user", who.User}, {"via", who.via}, {"storage", storage}} {
		if a[1] != "" {
			attrs = append(attrs, a[0], clipped(a[1]))
		}
	}
	s.cfg.Logger.Log(context.Background(), level, "audit", slices.Concat(attrs, []any{"outcome", outcome}, args)...)
}

// auditEnd logs the end of an action. failure is its outcome if err is not nil.
func (s *Server) auditEnd(who caller, action, storage, failure string, err error, args ...any) {
	if err != nil {
		s.audit(who, action, storage, failure, append(args, "err", printable(err.Error()))...)
	} else {
		s.audit(who, action, storage, "succeeded", args...)
	}
}

// At most maxRefusals are logged for one certificate and action in each refusalPeriod.
const (
	maxRefusals   = 10
	refusalPeriod = time.Minute
)

// refusals counts by certificate, so that one client cannot hide the refusals of the others, and by action,
// because read-only-fallback is refused at each connection. It has at most one entry for each certificate
// that was issued and each method.
type refusals struct {
	mu     sync.Mutex
	counts map[refusalKey]refusalCount
}

type refusalKey struct{ certificate, action string }

type refusalCount struct {
	since           time.Time
	logged, omitted int
}

// add reports whether a refusal is to be logged, and how many before it were not.
func (r *refusals) add(key refusalKey, now time.Time) (log bool, omitted int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	n := r.counts[key]
	if now.Sub(n.since).Abs() >= refusalPeriod {
		n, omitted = refusalCount{since: now}, n.omitted
	}
	if log = n.logged < maxRefusals; log {
		n.logged++
	} else {
		n.omitted++
	}
	r.counts[key] = n
	return log, omitted
}

// auditRefusal logs a call that the client may not make, at a bounded rate.
func (c *conn) auditRefusal(action, storage, reason string) {
	log, omitted := c.srv.refusals.add(refusalKey{c.credentials.certificate, action}, c.srv.cfg.Clock())
	if !log {
		return
	}
	args := []any{"err", reason}
	if omitted > 0 {
		args = append(args, "omitted", omitted)
	}
	c.srv.audit(c.caller(c.origin()), action, storage, "refused", args...)
}

// maxAuditedUndos limits the tids in the log line of one transaction.
const maxAuditedUndos = 20

// removalCounts is what distinguishes a transaction from an ordinary commit.
type removalCounts struct {
	undone         []string // the first tids
	undos, deletes int
}

func (r *removalCounts) note(o op) {
	switch o.kind {
	case opDelete:
		r.deletes++
	case opUndo:
		if r.undos++; r.undos <= maxAuditedUndos {
			r.undone = append(r.undone, o.prev.String())
		}
	}
}

func (r *removalCounts) any() bool { return r.undos+r.deletes > 0 }

// auditFinish logs the finish of a transaction that undoes others or deletes objects. After an error it may
// have been committed nevertheless.
func (t *txn) auditFinish(err error) {
	r, c := &t.removals, t.c
	if !r.any() {
		return
	}
	who := c.caller(t.route.origin)
	if r.undos > 0 {
		c.srv.auditEnd(who, "undo", c.store.name, "unknown", err, "transactions", r.undos, "tids", strings.Join(r.undone, ","))
	}
	if r.deletes > 0 {
		c.srv.auditEnd(who, "delete", c.store.name, "unknown", err, "objects", r.deletes)
	}
}
