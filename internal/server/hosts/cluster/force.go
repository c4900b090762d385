package cluster

// A forced takeover makes this host the leader even though other hosts may hold later commits,
// which are then discarded.
//
// The operator decides from what is known at the time (rule H16). The request therefore lapses once
// another host has served clients in a later term, whose commits the operator did not mean to
// discard. Terms in which no client was served do not count, because hosts that cannot lead keep
// trying.
//
// Config.Force may be left in a unit file. The host therefore records in its StateDir that a
// request has ended, and ignores it until the host has been started without it.

import (
	"context"
	"slices"
	"time"
)

const (
	// forceTimeout is how long a request waits for the current leader, which may be dead, to lose
	// the lock.
	forceTimeout = time.Minute
	// forceStartWindow is how soon after the host's start the election service must answer. A term
	// that it reports later may have begun after the request.
	forceStartWindow = 2 * time.Second
)

// forceRequest is an operator's request for a forced takeover. Runner.mu guards it.
type forceRequest struct {
	active bool
	since  time.Time
	// knownTerm is the latest term that the operator can have known of.
	knownTerm uint64
	// starting is true from the host's start until the election service first answers. The host was
	// down, so the operator knows later terms than it does.
	starting bool
	// atStart is true if the request comes from Config.Force. fresh is true if it has certainly not
	// taken effect before.
	atStart, fresh bool
}

// observeTerm records the latest term according to the election service.
func (f *forceRequest) observeTerm(term uint64) {
	if f.starting && time.Since(f.since) < forceStartWindow {
		f.knownTerm = max(f.knownTerm, term)
	}
	f.starting = false
}

// restoreForce ignores Config.Force if an earlier start of this host has used it.
func (r *Runner) restoreForce() {
	former := r.history.usedForces()
	if !r.cfg.Force {
		r.history.clearUsedForces()
	}
	r.mu.Lock()
	r.force.knownTerm = max(r.force.knownTerm, r.history.lastTerm())
	again := r.force.atStart && r.cfg.ForceName != "" && slices.Contains(former, r.cfg.ForceName)
	switch {
	case again:
		r.force.active = false
	case r.force.atStart:
		r.force.fresh = former != nil && len(former) == 0
	}
	r.mu.Unlock()
	if again {
		r.unusedForce.Store(true)
		r.cfg.Logger.Warn("force option ignored: already used at an earlier start", "force", r.cfg.ForceName,
			"hint", "remove the option; to use it again, first start this host once without it")
	}
}

// Force makes the host take over once, like [Config.Force]. The request lapses if another host
// remains the leader or becomes the leader first. If this host is already the leader, Force does
// nothing, so that the request cannot take effect unexpectedly later.
func (r *Runner) Force() { r.ForceAfter(r.history.lastTerm()) }

// ForceAfter is [Runner.Force] for a request that was made during the given term and has waited for
// it to end. The request lapses if any host has served clients in a later term.
func (r *Runner) ForceAfter(term uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.status.Role == Leads || r.tenure != nil && r.tenure.previous.lastServedTerm() > term {
		return
	}
	if r.tenure != nil {
		term = max(term, r.tenure.number)
	}
	f := &r.force
	*f = forceRequest{
		active:    true,
		since:     time.Now(),
		knownTerm: term,
		starting:  f.starting,
		atStart:   f.active && f.atStart && f.fresh,
		fresh:     true,
	}
	r.Wake()
}

func (r *Runner) isForced() bool { return r.currentForce().active || r.restoring.Load() }

func (r *Runner) currentForce() forceRequest {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.force
}

// endForceLocked ends the request, whether or not it succeeded.
func (r *Runner) endForceLocked() {
	if r.force.active && r.cfg.Force && r.cfg.ForceName != "" {
		r.history.addUsedForce(r.cfg.ForceName)
	}
	r.force.active = false
}

// expireForce ends the request if another host is still the leader after forceTimeout.
func (r *Runner) expireForce(leader Leader) {
	r.mu.Lock()
	over := r.tenure == nil && r.force.active && leader.Name != "" && time.Since(r.force.since) > forceTimeout
	if over {
		r.unusedForce.CompareAndSwap(false, r.force.atStart)
		r.endForceLocked()
	}
	r.mu.Unlock()
	if over {
		r.cfg.Logger.Warn("forced takeover cancelled: another host is the leader", "leader", leader.Name)
	}
}

// mustAwaitOutcome reports whether last would cancel the request, but may have been read during its term. Only the end
// of a term records that it has served no client.
func (r *Runner) mustAwaitOutcome(ctx context.Context, last Leader) bool {
	if f := r.currentForce(); !f.active || f.starting || last.lastServedTerm() <= f.knownTerm {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	if leader, err := r.cfg.Election.Leader(ctx); err != nil || leader.Name != "" {
		return true
	}
	final, err := r.cfg.Election.Last(ctx)
	return err != nil || final.Term != last.Term || final.Idle != last.Idle
}

// cancelStaleForce ends the request if a host has served clients in a term that the operator did
// not know of. last is the leader of the latest term.
func (r *Runner) cancelStaleForce(last Leader) {
	r.mu.Lock()
	r.force.observeTerm(last.Term)
	over := r.force.active && last.lastServedTerm() > r.force.knownTerm
	if over {
		r.unusedForce.CompareAndSwap(false, r.force.atStart)
		r.endForceLocked()
	}
	known := r.force.knownTerm
	r.mu.Unlock()
	if over {
		r.cfg.Logger.Warn("forced takeover cancelled: another host has led since the request",
			"leader", last.Name, "term", last.lastServedTerm(), "known", known, "hint", "to discard the commits acknowledged in that term as well, run: zeoraid switchover -force")
	}
}
