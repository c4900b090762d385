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
	// forceFor is how long Force waits for a leader to go, who may be dead already.
	forceFor = time.Minute
	// knownWithin is how soon the seat must answer a host that starts: what it tells later may have
	// begun since.
	knownWithin = 2 * time.Second
)

// force is what an operator insists on. Runner.mu guards it.
type force struct {
	on    bool
	since time.Time
	// known is the newest term that he can have known of.
	known uint64
	// starts is true from the start of the host until the seat has answered: it has been away, and
	// the operator knows more than it.
	starts bool
	// atStart is true if he insists by Config.Force, anew if he surely did not do so before.
	atStart, anew bool
}

// hears notes the last term, as the seat has it.
func (f *force) hears(term uint64) {
	if f.starts && time.Since(f.since) < knownWithin {
		f.known = max(f.known, term)
	}
	f.starts = false
}

// recallForce compares Config.Force with the earlier starts of this host.
func (r *Runner) recallForce() {
	former := r.seen.forces()
	if !r.cfg.Force {
		r.seen.notForced()
	}
	r.mu.Lock()
	r.force.known = max(r.force.known, r.seen.newest())
	again := r.force.atStart && r.cfg.ForceName != "" && slices.Contains(former, r.cfg.ForceName)
	switch {
	case again:
		r.force.on = false
	case r.force.atStart:
		r.force.anew = former != nil && len(former) == 0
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
func (r *Runner) Force() { r.ForceAfter(r.seen.newest()) }

// ForceAfter is [Runner.Force] for a request that was made during the given term and has waited for
// it to end. The request lapses if any host has served clients in a later term.
func (r *Runner) ForceAfter(term uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.status.Role == Leads || r.tenure != nil && r.tenure.previous.served() > term {
		return
	}
	if r.tenure != nil {
		term = max(term, r.tenure.number)
	}
	f := &r.force
	*f = force{on: true, since: time.Now(), known: term, starts: f.starts, atStart: f.on && f.atStart && f.anew, anew: true}
	r.urge()
}

func (r *Runner) isForced() bool { return r.insists().on }

func (r *Runner) insists() force {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.force
}

// forceOverLocked ends what an operator insists on, whatever came of it.
func (r *Runner) forceOverLocked() {
	if r.force.on && r.cfg.Force && r.cfg.ForceName != "" {
		r.seen.forcedBy(r.cfg.ForceName)
	}
	r.force.on = false
}

// outwaited ends it if another host goes on leading.
func (r *Runner) outwaited(leader Leader) {
	r.mu.Lock()
	over := r.tenure == nil && r.force.on && leader.Name != "" && time.Since(r.force.since) > forceFor
	if over {
		r.forceOverLocked()
	}
	r.mu.Unlock()
	if over {
		r.cfg.Logger.Warn("forced takeover cancelled: another host is the leader", "leader", leader.Name)
	}
}

// overtaken ends what an operator insists on if another host has served clients since. last is who led last.
func (r *Runner) overtaken(last Leader) {
	r.mu.Lock()
	r.force.hears(last.Term)
	over := r.force.on && last.served() > r.force.known
	if over {
		r.forceOverLocked()
	}
	known := r.force.known
	r.mu.Unlock()
	if over {
		r.cfg.Logger.Warn("forced takeover cancelled: another host has led since the request",
			"leader", last.Name, "term", last.served(), "known", known, "hint", "to discard the commits acknowledged in that term as well, run: zeoraid switchover -force")
	}
}
