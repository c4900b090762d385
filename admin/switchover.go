package admin

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
)

// switchover is a leadership transfer, as the former leader follows it.
type switchover struct {
	*Server
	next   string   // the requested successor, or "" for any
	term   uint64   // the term that ends
	failed []string // the mirrors that accepted no commits before it ended

	deadline time.Time // extended while the successor reports that it is taking over
	serving  time.Time // when it first reported that it leads
}

// switchOver transfers the leadership, and waits until the successor accepts commits.
func (s *Server) switchOver(ctx context.Context, next string) error {
	w := &switchover{Server: s, next: next, term: s.cfg.Cluster.Status().Leader.Term}
	for name, e := range cmp.Or(s.termServer.Load(), s).entries() {
		if e.status().Condition == raidstorage.Failed {
			w.failed = append(w.failed, name)
		}
	}
	releasing, cancel := context.WithTimeout(ctx, transferTimeout)
	defer cancel()
	if err := s.cfg.Cluster.HandOver(releasing, next); err != nil || next == s.cfg.Host {
		return err
	}
	w.deadline = time.Now().Add(electionTimeout)
	for {
		switch done, failure := w.check(ctx); {
		case failure != "":
			return fmt.Errorf("leadership transfer failed: %s", oneLine(failure))
		case done:
			return nil
		}
		if err := backoff.Sleep(ctx, pollInterval); err != nil {
			return err
		}
	}
}

// check reports whether the transfer has succeeded, or why it has failed.
func (w *switchover) check(ctx context.Context) (done bool, failure string) {
	st := w.cfg.Cluster.Status()
	leader := st.Leader
	if leader.Name == w.cfg.Host && leader.Term == w.term { // a poll from before the release
		leader = cluster.Leader{}
	}
	elected := leader.Name != "" && leader.Name != w.cfg.Host && (w.next == "" || w.next == leader.Name)
	successor := w.next
	if elected {
		successor = leader.Name
	}
	// This host polls etcd too rarely to see every short term, so it also asks the successor.
	theirs := w.statusOf(ctx, successor)
	if cause := theirs.Cluster.OwnFailure; cause != "" {
		return false, "host " + successor + " could not lead: " + cause
	}
	late := time.Now().After(w.deadline)
	switch {
	case leader.Failure != "":
		return false, leader.Failure
	case leader.Name == "" && (late || st.LeadFailed):
		return false, "no leader has been elected yet: " + st.Reason
	case leader.Name == "":
	case !elected:
		return false, "host " + leader.Name + " is the leader; see the log on the target host"
	case theirs.Cluster.Role == string(cluster.TakingOver):
		w.deadline = time.Now().Add(electionTimeout) // the cluster abandons a takeover that makes no progress
	case theirs.Cluster.Role == string(cluster.Leads):
		return w.checkMirrors(theirs)
	case w.isReady(ctx, leader), w.cfg.FetchStatus == nil && leader.Admin == "": // or there is no way to ask
		return true, ""
	case late:
		// A host without an admin API reports nothing, but a standby does not serve this long without a leader.
		if host, ok := w.cfg.Cluster.(interface{ Serving() bool }); ok && host.Serving() {
			return true, ""
		}
		return false, "host " + successor + " holds the leader lock, but has not confirmed that it serves clients; see its log"
	}
	return false, ""
}

// checkMirrors is check for a successor that leads.
func (w *switchover) checkMirrors(st Status) (done bool, failure string) {
	if w.serving.IsZero() {
		w.serving = time.Now()
	}
	settled := time.Since(w.serving) >= settleTimeout
	for _, m := range st.Mirrors {
		switch {
		case m.Condition != raidstorage.Failed.String():
		case !settled:
			return false, ""
		case !slices.Contains(w.failed, m.Name):
			return false, fmt.Sprintf("host %s is the leader, but mirror %s accepts no commits: %s",
				st.Cluster.Host, m.Name, cmp.Or(m.Blocked, m.Reason))
		}
	}
	return true, ""
}

// statusOf returns the status of another host. Its Cluster is empty if the host is a standby or does
// not respond.
func (s *Server) statusOf(ctx context.Context, host string) Status {
	if host != "" && s.cfg.FetchStatus != nil {
		if st, err := s.fetchStatus(ctx, host); err == nil {
			return st
		}
	}
	return Status{Cluster: new(Cluster)}
}
