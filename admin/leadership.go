package admin

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/storage"
)

// Timeouts of a leadership transfer: for the end of the term, including votes in flight, and for the
// next host to acquire the leader lock.
const (
	transferTimeout = 2 * time.Minute
	electionTimeout = 30 * time.Second
	// settleTimeout bounds the wait for the new leader to accept commits.
	settleTimeout = 10 * time.Second
	pollInterval  = 100 * time.Millisecond
)

// Paths of the requests for a leadership transfer and for a forced takeover.
const (
	leadPath      = "/lead"
	forceLeadPath = "/lead/here"
)

// lead transfers the leadership to another host.
func (s *Server) lead(q *request) {
	if s.cfg.Cluster == nil {
		reject(q.w, http.StatusNotImplemented, noCluster())
		return
	}
	next, done := q.body.Host, "another host is now the leader"
	if next != "" {
		done = "host " + next + " is now the leader"
	}
	q.run(s.ctx, nil, done, func(ctx context.Context, j *job) { j.err = s.switchOver(ctx, next) })
}

func noCluster() Failure {
	return Failure{Kind: KindUnsupported, Text: "this server is not part of a cluster"}
}

// awaitLeader waits until this host is the leader. The timeout is suspended while it is
// taking over, which can require reading a whole backend; the cluster abandons a takeover that
// makes no progress. awaitLeader fails at once if the takeover that was forced at requested has failed.
func (s *Server) awaitLeader(ctx context.Context, requested time.Time) error {
	late := time.NewTimer(electionTimeout)
	defer late.Stop()
	ticker := time.NewTicker(pollInterval)
	defer ticker.Stop()
	for {
		st := s.cfg.Cluster.Status()
		if st.Role == cluster.Leads {
			return nil
		}
		if st.Role == cluster.TakingOver {
			late.Reset(electionTimeout)
		}
		if err := s.forceFailure(ctx, st, requested); err != nil {
			return err
		}
		select {
		case <-ticker.C:
			continue
		case <-late.C:
		case <-ctx.Done():
		}
		if st.Leader.Name != "" {
			return errors.New("leadership transfer failed: host " + oneLine(st.Leader.Name) + " is the leader; see the log on the target host")
		}
		return errors.New("no leader has been elected yet: " + st.Reason)
	}
}

const (
	// vacancyMargin is how much longer than a lease a forced takeover waits for the leader's term to
	// end. It covers polling, and another host's takeover that is about to fail.
	vacancyMargin = 12 * time.Second
	// readyTimeout bounds the check whether the leader is alive.
	readyTimeout = time.Second
)

// DelayedForcer is an optional interface of a [ClusterMember]. With it, a forced takeover waits for
// the lease of a leader that may be dead, instead of being refused.
type DelayedForcer interface {
	// Lease returns the duration of the leader's lease.
	Lease() time.Duration
	// ForceAfter is [cluster.Runner.ForceAfter].
	ForceAfter(term uint64)
}

// forceRefuser is an optional interface of a [ClusterMember].
type forceRefuser interface {
	// ForceRefusal returns why a forced takeover was refused after since, or nil.
	ForceRefusal(since time.Time) error
}

// forceLead forces this host to lead, unless another host is serving clients.
func (s *Server) forceLead(q *request) {
	me := s.cfg.Cluster
	if me == nil {
		reject(q.w, http.StatusNotImplemented, noCluster())
		return
	}
	if q.body.Host != "" && q.body.Host != s.cfg.Host {
		reject(q.w, http.StatusBadRequest, Failure{
			Kind: KindInvalid,
			Text: fmt.Sprintf("this is host %s; a forced takeover must be requested on the host that is to become the leader", s.cfg.Host),
			Hint: "use the admin address of host " + q.body.Host,
		})
		return
	}
	st := me.Status()
	delayed, canWait := me.(DelayedForcer)
	occupied := st.Leader.Name != "" && st.Role != cluster.TakingOver // this host's own takeover may fail, and be retried
	switch {
	case st.Role == cluster.NoLeader && st.Err != "":
		// The leader is unknown. The request would take effect when etcd is back, and other hosts may be back by then too.
		reject(q.w, http.StatusServiceUnavailable, Failure{
			Kind: KindUnavailable,
			Text: s.notReadyReason(),
			Hint: "leader election requires etcd: restore it, then retry",
		})
		return
	case occupied && (!canWait || st.Role == cluster.Leads || s.isReady(q.ctx, st.Leader)):
		reject(q.w, http.StatusConflict, Failure{
			Kind: KindInvalid,
			Text: "host " + oneLine(st.Leader.Name) + " is the leader",
			Hint: "omit -force to transfer leadership without risk of data loss",
		})
		return
	}
	q.run(s.ctx, nil, "this host is now the leader", func(ctx context.Context, j *job) {
		requested := time.Now()
		if occupied {
			waiting, cancel := context.WithCancel(ctx)
			defer cancel()
			defer context.AfterFunc(q.ctx, cancel)() // an operator who interrupts the wait withdraws the request
			if j.err = s.awaitTermEnd(waiting, st.Leader, delayed.Lease()+vacancyMargin); j.err != nil {
				return
			}
			delayed.ForceAfter(st.Leader.Term)
		} else {
			me.Force()
		}
		j.err = s.awaitLeader(ctx, requested)
	})
}

// forceFailure returns why the forced takeover that was requested at the given time has failed, or nil.
func (s *Server) forceFailure(ctx context.Context, st cluster.Status, requested time.Time) error {
	// The request is withdrawn when the takeover has ended. Until then, a new one would be lost.
	if host, ok := s.cfg.Cluster.(forceRefuser); ok && st.Role != cluster.TakingOver {
		if err := host.ForceRefusal(requested); err != nil {
			return &storage.InvalidError{Op: "forced takeover", Reason: err.Error()}
		}
	}
	if s.isReady(ctx, st.Leader) {
		return errors.New("leadership transfer failed: host " + oneLine(st.Leader.Name) + " took over first and is serving clients")
	}
	return nil
}

// awaitTermEnd waits until leader's term is over. It fails if the leader turns out to be alive.
func (s *Server) awaitTermEnd(ctx context.Context, leader cluster.Leader, timeout time.Duration) error {
	deadline := time.Now().Add(timeout)
	for {
		if err := backoff.Sleep(ctx, pollInterval); err != nil {
			return err
		}
		st := s.cfg.Cluster.Status()
		switch late := time.Now().After(deadline); {
		case st.Leader.Term != leader.Term && st.Err == "":
			return nil
		case late && st.Err != "":
			return fmt.Errorf("forced takeover failed: etcd: %s", st.Err)
		case late || s.isReady(ctx, leader):
			return &storage.InvalidError{Op: "forced takeover", Reason: "host " + oneLine(leader.Name) + " is the leader and is still alive"}
		}
	}
}

// isReady reports whether leader is another host whose admin API confirms that it serves clients.
func (s *Server) isReady(ctx context.Context, leader cluster.Leader) bool {
	return s.probe(ctx, leader) == http.StatusOK
}

// probe returns the status code of leader's readiness probe, or 0 if leader is this host or cannot
// be reached.
func (s *Server) probe(ctx context.Context, leader cluster.Leader) int {
	at, err := parseTarget(leader.Admin)
	if leader.Name == s.cfg.Host || leader.Admin == "" || err != nil || at.socket != "" {
		return 0
	}
	ctx, cancel := context.WithTimeout(ctx, readyTimeout)
	defer cancel()
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, at.url.JoinPath("readyz").String(), nil)
	if err != nil {
		return 0
	}
	answer, err := (&http.Client{Transport: &http.Transport{DialContext: s.dialHost, DisableKeepAlives: true}}).Do(r)
	if err != nil {
		return 0
	}
	defer answer.Body.Close()
	return answer.StatusCode
}
