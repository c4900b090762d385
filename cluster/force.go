package cluster

// An operator insists: this host is to lead although others may have more, which is given up then.
//
// He has decided that by what was known (H16). So it is over when another host has served clients in a
// later term: what was acknowledged there he did not mean to lose. Terms in which nobody was served
// change nothing, as hosts that cannot lead try again and again.
//
// Config.Force may be left in a unit file. So the host notes in its StateDir when one is over, and does
// not begin again with it before it was started without.

import (
	"slices"
	"time"
)

const (
	// forceTimeout is how long Force waits for a leader to go, who may be dead already.
	forceTimeout = time.Minute
	// forceStartWindow is how soon the seat must answer a host that starts: what it tells later may have
	// begun since.
	forceStartWindow = 2 * time.Second
)

// forceRequest is what an operator insists on. Runner.mu guards it.
type forceRequest struct {
	active bool
	since  time.Time
	// knownTerm is the newest term that he can have known of.
	knownTerm uint64
	// starting is true from the start of the host until the seat has answered: it has been away, and
	// the operator knows more than it.
	starting bool
	// atStart is true if he insists by Config.Force, anew if he surely did not do so before.
	atStart, fresh bool
}

// observeTerm notes the last term, as the seat has it.
func (f *forceRequest) observeTerm(term uint64) {
	if f.starting && time.Since(f.since) < forceStartWindow {
		f.knownTerm = max(f.knownTerm, term)
	}
	f.starting = false
}

// restoreForce compares Config.Force with the earlier starts of this host.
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
		r.cfg.Logger.Warn("force option ignored: already used at an earlier start", "force", r.cfg.ForceName,
			"hint", "remove the option; to use it again, first start this host once without it")
	}
}

// Force makes the host take over once, like [Config.Force]. The request lapses if another host remains the
// leader or becomes the leader first. If this host is already the leader, Force does nothing, so that the
// request cannot take effect unexpectedly later.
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
	*f = forceRequest{active: true, since: time.Now(), knownTerm: term, starting: f.starting, atStart: f.active && f.atStart && f.fresh, fresh: true}
	r.wake()
}

func (r *Runner) isForced() bool { return r.currentForce().active }

func (r *Runner) currentForce() forceRequest {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.force
}

// endForceLocked ends what an operator insists on, whatever came of it.
func (r *Runner) endForceLocked() {
	if r.force.active && r.cfg.Force && r.cfg.ForceName != "" {
		r.history.addUsedForce(r.cfg.ForceName)
	}
	r.force.active = false
}

// expireForce ends it if another host goes on leading.
func (r *Runner) expireForce(leader Leader) {
	r.mu.Lock()
	over := r.tenure == nil && r.force.active && leader.Name != "" && time.Since(r.force.since) > forceTimeout
	if over {
		r.endForceLocked()
	}
	r.mu.Unlock()
	if over {
		r.cfg.Logger.Warn("forced takeover cancelled: another host is the leader", "leader", leader.Name)
	}
}

// cancelStaleForce ends what an operator insists on if another host has served clients since. last is who led last.
func (r *Runner) cancelStaleForce(last Leader) {
	r.mu.Lock()
	r.force.observeTerm(last.Term)
	over := r.force.active && last.lastServedTerm() > r.force.knownTerm
	if over {
		r.endForceLocked()
	}
	known := r.force.knownTerm
	r.mu.Unlock()
	if over {
		r.cfg.Logger.Warn("forced takeover cancelled: another host has led since the request",
			"leader", last.Name, "term", last.lastServedTerm(), "known", known, "hint", "to discard the commits acknowledged in that term as well, run: zeoraid switchover -force")
	}
}
