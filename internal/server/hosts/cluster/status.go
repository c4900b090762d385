package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/server/setup/diagnosis"
	"github.com/zeoraid/raidstorage/storage"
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

// leadError reports that this host's attempt to lead has failed.
type leadError struct{ cause error }

func (e *leadError) Error() string { return fmt.Sprintf("this host could not lead: %v", e.cause) }
func (e *leadError) Unwrap() error { return e.cause }

// Status describes a host and its view of the cluster. Callers must not modify the slices and maps
// in it.
type Status struct {
	Role   Role      `json:"role"`
	Reason string    `json:"reason,omitempty"` // why no host serves clients; during a takeover, why the previous one failed
	Since  time.Time `json:"since"`            // when the host entered Role
	// LeadFailed reports that there is no leader because the last attempt to lead has failed. OwnFailure
	// is the cause, if that attempt was this host's.
	LeadFailed bool   `json:"lead_failed,omitempty"`
	OwnFailure string `json:"own_failure,omitempty"`
	// Leader is the leader known to this host, or the zero value if there is none.
	Leader Leader `json:"leader"`
	// LeaseLeft is, on the leader, how long no other host can acquire the leader lock. It falls to
	// 0 while the election service is unreachable.
	LeaseLeft time.Duration `json:"lease_left,omitempty"`
	// Hosts lists the hosts that are sending heartbeats.
	Hosts []Host `json:"hosts"`
	// TakeOvers counts how often this host has become the leader since it started. TookOver is the
	// duration of the latest takeover, from acquiring the leader lock to serving clients.
	TakeOvers int           `json:"take_overs"`
	TookOver  time.Duration `json:"took_over,omitempty"`
	// Failovers counts the takeovers that followed neither a requested switchover nor a shutdown.
	Failovers int `json:"failovers,omitempty"`
	// ElectionErrors counts failed requests to the election service. Err is the latest failure, or
	// empty once requests succeed again.
	ElectionErrors int    `json:"seat_errors"`
	Err            string `json:"error,omitempty"`
}

// Status returns the current status. It does not block.
func (r *Runner) Status() Status {
	r.mu.Lock()
	defer r.mu.Unlock()
	s := r.status
	if t := r.tenure; t != nil {
		s.LeaseLeft = t.lease.remaining(r.cfg.Clock())
	}
	return s
}

// setRoleLocked sets the role and the reason, and resets Since if the role changes.
func (r *Runner) setRoleLocked(role Role, reason string) {
	if r.status.Role != role {
		r.status.Since = time.Now()
	}
	r.status.Role, r.status.Reason = role, reason
	r.status.LeadFailed, r.status.OwnFailure = false, ""
}

// recordPoll records the result of a poll: the leader or, if there is none, the previous one, and
// the running hosts.
func (r *Runner) recordPoll(leader, previous Leader, hosts []Host) {
	r.mu.Lock()
	defer r.mu.Unlock()
	arrived := slices.ContainsFunc(hosts, func(h Host) bool {
		i := slices.IndexFunc(r.status.Hosts, func(known Host) bool { return known.Name == h.Name && known.Since.Equal(h.Since) })
		if i < 0 {
			return !h.Since.Equal(r.since)
		}
		known := r.status.Hosts[i]
		repaired := h.Fault == "" && known.Fault != "" && !known.LeadHung
		return repaired || len(h.Unreachable) < len(known.Unreachable)
	})
	arrived = arrived || r.tenure == nil && r.status.Err != "" // the election service itself
	if arrived && (r.status.Role == TakingOver || r.status.Role == NoLeader && r.failures > 0) {
		r.Wake() // it may bring the backend that the last attempt lacked
	}
	r.status.Hosts = slices.Clip(hosts)
	if r.tenure != nil {
		return // the tenure maintains the rest
	}
	r.status.Leader, r.previous = leader, previous
	r.status.Err = ""
	if leader.Name == "" {
		r.recordVacancyLocked()
		return
	}
	r.vacancyErr = nil
	r.force.observeTerm(leader.Term)
	reason := ""
	if leader.Failure != "" {
		reason = "host " + leader.Name + " is taking over; before that, " + leader.Failure
	} else if r.backingOff.Load() {
		r.Wake() // the cause has passed, and the leader may hand over to this host
	}
	r.setRoleLocked(StandsBy, reason)
}

// recordVacancyLocked records that there is no leader, and why.
func (r *Runner) recordVacancyLocked() {
	var reasons []string
	if r.vacancyErr != nil {
		reasons = append(reasons, r.vacancyErr.Error())
	} else if r.hung.Load() {
		reasons = append(reasons, "this host cannot lead: "+hungFault)
	}
	own, failedHere := errors.AsType[*leadError](r.vacancyErr)
	switch last := r.previous; {
	case failedHere: // other hosts fail for the same reason, as a rule
	case last.Failure != "":
		reasons = append(reasons, last.Failure)
	case len(reasons) > 0:
	case last.Idle > 0:
		reasons = append(reasons, "host "+last.Name+" did not complete its takeover; an election is in progress")
	case last.Name != "":
		reasons = append(reasons, "host "+last.Name+" has stopped leading; an election is in progress")
	default:
		reasons = append(reasons, "an election is in progress")
	}
	r.setRoleLocked(NoLeader, strings.Join(reasons, "; "))
	r.status.LeadFailed = failedHere || r.previous.Failure != ""
	if failedHere {
		r.status.OwnFailure = fmt.Sprint(own.cause)
	}
}

// recordAcquireError records that the leader lock could not be acquired. Polls may still succeed,
// as with a full etcd, so the reason has to outlast them.
func (r *Runner) recordAcquireError(err error) {
	r.recordServiceError("acquire the leader lock", err)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.vacancyErr = fmt.Errorf("this host cannot acquire the leader lock: %w", err)
	r.recordVacancyLocked()
}

// recordIneligible records why this host must not lead although there is no leader.
func (r *Runner) recordIneligible(last Leader, err error) {
	r.mu.Lock()
	first := r.vacancyErr == nil || r.vacancyErr.Error() != err.Error()
	r.vacancyErr, r.previous = err, last
	r.recordVacancyLocked()
	r.mu.Unlock()
	if first && !errors.Is(err, errNeverLeads) { // which is normal during a failover
		r.cfg.Logger.Error("no leader, and this host is not eligible", "reason", err)
	}
}

// recordServiceError records a failed request to the election service. Only the first of
// consecutive failures is logged.
func (r *Runner) recordServiceError(op string, err error) {
	r.mu.Lock()
	first := r.status.Err == ""
	r.status.ElectionErrors++
	r.status.Err = op + ": " + err.Error()
	if r.tenure == nil {
		r.setRoleLocked(NoLeader, "leader unknown: "+err.Error())
	}
	r.mu.Unlock()
	if first {
		r.cfg.Logger.Warn("election service request failed", "op", op, "err", err)
	}
}

// recordTermStart records that this host has acquired the leader lock.
func (r *Runner) recordTermStart(t *Tenure) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.tenure, r.vacancyErr, r.previous = t, nil, Leader{}
	r.force.knownTerm = max(r.force.knownTerm, t.number)
	r.status.Leader = Leader{Host: t.me, Term: t.number, Led: t.since}
	r.setRoleLocked(TakingOver, t.previous.Failure)
}

// recordDescription records the leader's description as stored in the election service.
func (r *Runner) recordDescription(t *Tenure, me Host) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.tenure == t {
		r.status.Leader.Host = me
	}
}

// recordServing records that the takeover is complete.
func (r *Runner) recordServing(t *Tenure) {
	r.mu.Lock()
	r.endForceLocked()
	r.restoring.Store(false)
	r.status.TakeOvers++
	last := t.previous
	if last.lastServedTerm() > 0 && !last.Planned {
		r.status.Failovers++
	}
	r.status.TookOver = time.Since(t.since)
	r.status.Err = ""
	r.setRoleLocked(Leads, "")
	r.mu.Unlock()
	r.cfg.Logger.Info("this host is now the leader", "term", t.number, "after", time.Since(t.since).Round(time.Millisecond))
}

// clearServiceError records that the leader has renewed its lease.
func (r *Runner) clearServiceError() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.status.Err = ""
}

// recordTermEnd records the end of a term. cause is the reason for a planned end or a fencing, and
// err is the failure, if any.
func (r *Runner) recordTermEnd(t *Tenure, cause, err error) {
	t.mu.Lock()
	long := !t.servingSince.IsZero() && time.Since(t.servingSince) >= maxRetry
	t.mu.Unlock()
	_, deposed := errors.AsType[*storage.DeposedError](cause)
	r.mu.Lock()
	r.tenure = nil
	r.status.Leader = Leader{}
	if errtype.Is[*LossError](err) { // the operator has seen the refusal, and has not used up Config.Force
		r.force.active = false
	}
	switch {
	case cause != nil:
		r.failures = 0
	case long:
		r.failures = 1
	default:
		r.failures++
	}
	if cause == nil {
		r.vacancyErr = &leadError{err}
	}
	r.recordVacancyLocked()
	r.mu.Unlock()
	log := r.cfg.Logger.With("term", t.number)
	switch {
	case cause == nil:
		log.Error("leader lock released after a failure", "err", err)
	case deposed:
		log.Warn("leadership lost; this host is now a standby", "reason", cause)
	case err != nil && t.isServing(): // an interrupted takeover always ends with an error
		log.Error("leader lock released after an unclean shutdown", "reason", cause, "err", err)
	default:
		log.Info("leader lock released", "reason", cause)
	}
}

// currentTenure returns the tenure, or nil if this host does not hold the lock.
func (r *Runner) currentTenure() *Tenure {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.tenure
}

// failureCount returns the number of consecutive failed attempts to lead.
func (r *Runner) failureCount() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.failures
}

// candidate returns this host's current view of the election.
func (r *Runner) candidate(last Leader, seen uint64) candidate {
	me := r.cfg.Host()
	r.mu.Lock()
	defer r.mu.Unlock()
	return candidate{me: me, last: last, others: r.status.Hosts, seen: seen, forced: r.force.active || r.restoring.Load()}
}

// Warner is an optional interface for an [Election] that can report problems before they cause a
// failure.
type Warner interface {
	// Warning describes a problem that needs an operator's attention, or returns the zero value if
	// there is none. The text must not change while the problem lasts.
	Warning(ctx context.Context) (diagnosis.Report, error)
}

// warningInterval is the pause between two calls of [Warner.Warning].
const warningInterval = 2 * time.Second

// Warning returns the current warning of the election service, such as a lost quorum. Every host
// checks for itself, whatever its role.
func (r *Runner) Warning() diagnosis.Report {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.warning
}

// warningLoop polls the election service for warnings until ctx ends. A warning is raised only when
// two checks in a row find a fault, so that an election within etcd does not alert anyone.
func (r *Runner) warningLoop(ctx context.Context) {
	election, ok := r.cfg.Election.(Warner)
	for suspect := false; ok && backoff.Sleep(ctx, warningInterval) == nil; {
		requestCtx, cancel := context.WithTimeout(ctx, requestTimeout)
		report, err := election.Warning(requestCtx)
		cancel()
		if err != nil {
			continue // Status.Err reports failing requests
		}
		text, confirmed := report.Text, suspect
		suspect = text != ""
		if suspect && !confirmed {
			continue
		}
		r.mu.Lock()
		changed := text != r.warning.Text
		r.warning = report
		r.mu.Unlock()
		switch {
		case changed && text != "":
			r.cfg.Logger.Warn("election service needs attention", "reason", text)
		case changed:
			r.cfg.Logger.Info("election service is healthy again")
		}
	}
}
