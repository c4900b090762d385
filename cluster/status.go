package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/backoff"
)

// Role is the role of a host in its cluster.
type Role string

// The roles of a host.
const (
	StandsBy   Role = "stands by"   // standby: another host is the leader
	TakingOver Role = "taking over" // this host holds the leader lock and is opening the mirrors
	Leads      Role = "leads"       // this host is the leader and serves clients
	NoLeader   Role = "no leader"   // no host is known to serve clients; see Status.Reason
)

var errCouldNotLead = errors.New("this host could not lead")

// Status describes a host and its view of the cluster. Callers must not modify the slices and maps in it.
type Status struct {
	Role   Role      `json:"role"`
	Reason string    `json:"reason,omitempty"` // why no host serves clients; during a takeover, why the previous one failed
	Since  time.Time `json:"since"`            // when the host entered Role
	// Leader is the leader known to this host, or the zero value if there is none.
	Leader Leader `json:"leader"`
	// LeaseLeft is, on the leader, how long no other host can acquire the leader lock. It falls to 0 while
	// the election service is unreachable.
	LeaseLeft time.Duration `json:"lease_left,omitempty"`
	// Hosts lists the hosts that are sending heartbeats.
	Hosts []Host `json:"hosts"`
	// TakeOvers counts how often this host has become the leader since it started. TookOver is the duration
	// of the latest takeover, from acquiring the leader lock to serving clients.
	TakeOvers int           `json:"take_overs"`
	TookOver  time.Duration `json:"took_over,omitempty"`
	// SeatErrors counts failed requests to the election service. Err is the latest failure, or empty once
	// requests succeed again.
	SeatErrors int    `json:"seat_errors"`
	Err        string `json:"error,omitempty"`
}

// Status returns the current status. It does not block.
func (r *Runner) Status() Status {
	r.mu.Lock()
	defer r.mu.Unlock()
	s := r.status
	if t := r.tenure; t != nil {
		s.LeaseLeft = t.lease.left(r.cfg.Clock())
	}
	return s
}

// becomesLocked changes the role.
func (r *Runner) becomesLocked(role Role, reason string) {
	if r.status.Role != role {
		r.status.Since = time.Now()
	}
	r.status.Role, r.status.Reason = role, reason
}

// looked records the result of a poll: the leader or, if there is none, the previous one, and the running hosts.
func (r *Runner) looked(leader, previous Leader, hosts []Host) {
	r.mu.Lock()
	defer r.mu.Unlock()
	arrived := slices.ContainsFunc(hosts, func(h Host) bool {
		return !h.Since.Equal(r.since) && !slices.ContainsFunc(r.status.Hosts, func(known Host) bool { return known.Name == h.Name && known.Since.Equal(h.Since) })
	})
	if arrived && (r.status.Role == TakingOver || r.status.Role == NoLeader && r.failures > 0) {
		r.urge() // it may bring the backend that the last attempt lacked
	}
	r.status.Hosts = slices.Clip(hosts)
	if r.tenure != nil {
		return // it knows best
	}
	r.status.Leader, r.previous = leader, previous
	r.status.Err = ""
	if leader.Name == "" {
		r.vacantLocked()
		return
	}
	r.idle = nil
	r.force.hears(leader.Term)
	reason := ""
	if leader.Failure != "" {
		reason = "host " + leader.Name + " is taking over; before that, " + leader.Failure
	}
	r.becomesLocked(StandsBy, reason)
}

// vacantLocked records that there is no leader, and why.
func (r *Runner) vacantLocked() {
	var reasons []string
	if r.idle != nil {
		reasons = append(reasons, r.idle.Error())
	} else if r.hung.Load() {
		reasons = append(reasons, "this host cannot lead: "+hungFault)
	}
	switch last := r.previous; {
	case errors.Is(r.idle, errCouldNotLead): // other hosts fail for the same reason, as a rule
	case last.Failure != "":
		reasons = append(reasons, last.Failure)
	case len(reasons) > 0:
	case last.Idle > 0: // older versions do not record the reason
		reasons = append(reasons, "host "+last.Name+" did not complete its takeover; an election is in progress")
	case last.Name != "":
		reasons = append(reasons, "host "+last.Name+" has stopped leading; an election is in progress")
	default:
		reasons = append(reasons, "an election is in progress")
	}
	r.becomesLocked(NoLeader, strings.Join(reasons, "; "))
}

// takeFailed records that the leader lock could not be acquired. Polls may still succeed, as with a
// full etcd, so the reason has to outlast them.
func (r *Runner) takeFailed(err error) {
	r.seatFailed("acquire the leader lock", err)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.idle = fmt.Errorf("this host cannot acquire the leader lock: %w", err)
	r.vacantLocked()
}

// bars notes why the host must not lead, though nobody does.
func (r *Runner) bars(last Leader, err error) {
	r.mu.Lock()
	news := r.idle == nil || r.idle.Error() != err.Error()
	r.idle, r.previous = err, last
	r.vacantLocked()
	r.mu.Unlock()
	if news && !errors.Is(err, errNeverLeads) { // which is normal during a failover
		r.cfg.Logger.Error("no leader, and this host is not eligible", "reason", err)
	}
}

// seatFailed notes that the seat did not answer. The log has the first of several failures.
func (r *Runner) seatFailed(op string, err error) {
	r.mu.Lock()
	news := r.status.Err == ""
	r.status.SeatErrors++
	r.status.Err = op + ": " + err.Error()
	if r.tenure == nil {
		r.becomesLocked(NoLeader, "leader unknown: "+err.Error())
	}
	r.mu.Unlock()
	if news {
		r.cfg.Logger.Warn("election service request failed", "op", op, "err", err)
	}
}

// began notes that the host has taken the seat.
func (r *Runner) began(t *Tenure) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.tenure, r.idle, r.previous = t, nil, Leader{}
	r.force.known = max(r.force.known, t.number)
	r.status.Leader = Leader{Host: t.me, Term: t.number, Led: t.since}
	r.becomesLocked(TakingOver, t.previous.Failure)
}

// described notes what the seat tells of the host that leads.
func (r *Runner) described(t *Tenure, me Host) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.tenure == t {
		r.status.Leader.Host = me
	}
}

// serves notes that clients are served.
func (r *Runner) serves(t *Tenure) {
	r.mu.Lock()
	r.forceOverLocked()
	r.status.TakeOvers++
	r.status.TookOver = time.Since(t.since)
	r.status.Err = ""
	r.becomesLocked(Leads, "")
	r.mu.Unlock()
	r.cfg.Logger.Info("this host is now the leader", "term", t.number, "after", time.Since(t.since).Round(time.Millisecond))
}

// seatAnswers notes that a leader has renewed its lease.
func (r *Runner) seatAnswers() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.status.Err = ""
}

// ended notes that a term is over. A cause says who wanted that, if anybody did, err what failed.
func (r *Runner) ended(t *Tenure, cause, err error) {
	t.mu.Lock()
	long := !t.served.IsZero() && time.Since(t.served) >= maxRetry
	t.mu.Unlock()
	_, deposed := errors.AsType[*raidstorage.DeposedError](cause)
	r.mu.Lock()
	r.tenure = nil
	r.status.Leader = Leader{}
	switch {
	case cause != nil:
		r.failures = 0
	case long:
		r.failures = 1
	default:
		r.failures++
	}
	if cause == nil {
		r.idle = fmt.Errorf("%w: %w", errCouldNotLead, err)
	}
	r.vacantLocked()
	r.mu.Unlock()
	log := r.cfg.Logger.With("term", t.number)
	switch {
	case cause == nil:
		log.Error("leader lock released after a failure", "err", err)
	case deposed:
		log.Warn("leadership lost; this host is now a standby", "reason", cause)
	case err != nil:
		log.Error("leader lock released after an unclean shutdown", "reason", cause, "err", err)
	default:
		log.Info("leader lock released", "reason", cause)
	}
}

// leading returns the tenure, nil if this host does not lead.
func (r *Runner) leading() *Tenure {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.tenure
}

// failed returns how many attempts to lead have failed, one after the other.
func (r *Runner) failed() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.failures
}

// candidate returns what is known now that nobody leads.
func (r *Runner) candidate(last Leader, seen uint64) candidate {
	me := r.cfg.Host()
	r.mu.Lock()
	defer r.mu.Unlock()
	return candidate{me: me, last: last, others: r.status.Hosts, seen: seen, forced: r.force.on}
}

// Warner is an optional interface for a [Seat] that can report problems before they cause a failure.
type Warner interface {
	// Warning describes a problem that needs an operator's attention, or returns "" if there is none. The
	// text must not change while the problem lasts.
	Warning(ctx context.Context) (string, error)
}

// warnEvery is the pause between two calls of [Warner.Warning].
const warnEvery = 2 * time.Second

// Warning returns the current warning of the election service, such as a lost quorum, or "" if there is none.
// Every host checks for itself, whatever its role.
func (r *Runner) Warning() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.warning
}

// heed polls the election service for warnings until ctx ends. A warning is raised only when two checks in a row
// find a fault, so that an election within etcd does not alert anyone.
func (r *Runner) heed(ctx context.Context) {
	seat, ok := r.cfg.Seat.(Warner)
	for suspect := false; ok && backoff.Sleep(ctx, warnEvery) == nil; {
		asking, cancel := context.WithTimeout(ctx, askTimeout)
		text, err := seat.Warning(asking)
		cancel()
		if err != nil {
			continue // Status.Err reports failing requests
		}
		confirmed := suspect
		if suspect = text != ""; suspect && !confirmed {
			continue
		}
		r.mu.Lock()
		changed := text != r.warning
		r.warning = text
		r.mu.Unlock()
		switch {
		case changed && text != "":
			r.cfg.Logger.Warn("election service needs attention", "reason", text)
		case changed:
			r.cfg.Logger.Info("election service is healthy again")
		}
	}
}
