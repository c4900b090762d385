package cluster

import (
	"context"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/storage"
)

const (
	// A leader steps down when a host of a better tier has been available for stepDownAfter. The
	// delay doubles with each step-down, up to stepDownMax, so that a fault that follows the leader
	// does not make the leadership flap. It is reset after stepDownMemory without one.
	stepDownAfter  = 5 * time.Second
	stepDownMax    = 10 * time.Minute
	stepDownMemory = time.Hour
	// stepDownTimeout bounds the server's shutdown after a step-down, as its disk may hang. The
	// leader lock is then released anyway, which is safe because the next term fences this one.
	stepDownTimeout = 30 * time.Second
)

// stepDowns is a host's history of step-downs. Only the lease goroutine of the current term uses
// it.
type stepDowns struct {
	count int
	last  time.Time
}

func (s *stepDowns) delay() time.Duration {
	if time.Since(s.last) > stepDownMemory {
		s.count = 0
	}
	return backoff.Delay(stepDownAfter, stepDownMax, s.count+1)
}

// suits reports whether this host may hand over to next by itself.
func (t *Tenure) suits(next Host) bool {
	suits := t.checks().Suits
	return !next.endsCommitsOf(t.r.cfg.Host()) && (suits == nil || suits(next))
}

// stepDown hands over if this host is faulty, read-only or a fallback, and a better host is available.
// renewed reports whether the lease was just renewed; otherwise no other host could take over.
func (t *Tenure) stepDown(renewed bool) {
	me := t.r.cfg.Host()
	me.Fallback = me.Fallback && !t.chosen
	hosts := successors(me, t.r.Status().Hosts)
	i := slices.IndexFunc(hosts, func(h Host) bool {
		keepsBackends := len(h.Reaches) >= len(me.Reaches) && !slices.Contains(h.Unreachable, me.Name)
		resumesCommits := me.endsCommitsOf(h) && !slices.Contains(me.Unreachable, h.Name) // a heartbeat outlasts its host
		return h.tier() < me.tier() && (keepsBackends || resumesCommits) && t.suits(h)
	})
	if i < 0 || !renewed || !t.isServing() || t.ctx.Err() != nil {
		t.outrankedSince = time.Time{}
		return
	}
	if t.outrankedSince.IsZero() {
		t.outrankedSince = time.Now()
	}
	history := &t.r.stepDowns
	if time.Since(t.outrankedSince) < history.delay() {
		return
	}
	history.count++
	history.last, t.steppedDown = time.Now(), time.Now()
	reason := me.Fault
	if reason == "" && me.isReadOnly() {
		reason = "this host is read-only"
	} else if reason == "" {
		reason = "this host has no synchronous backend"
	}
	t.r.cfg.Logger.Warn("handing over to a better host", "next", hosts[i].Name, "reason", reason)
	t.end(&switchoverError{next: hosts[i].Name})
}

// A leader that cannot commit waits yieldAfter for its backends to return. The delay doubles with
// each such term, up to yieldMax.
const yieldAfter, yieldMax = 5 * time.Second, time.Minute

// yieldIfStuck hands over to a host that reaches more backends if this one reaches too few to
// commit (rule H13). The other host's count is only an estimate. If it does no better, it hands
// back.
func (t *Tenure) yieldIfStuck() {
	service := t.checks()
	if service.Commits == nil {
		return
	}
	if service.Commits() {
		t.stuckSince = time.Time{}
		t.r.yields.Store(0)
		return
	}
	if t.stuckSince.IsZero() {
		t.stuckSince = time.Now()
	}
	me := t.r.cfg.Host()
	hosts := slices.DeleteFunc(successors(me, t.r.Status().Hosts), func(h Host) bool { return !t.suits(h) })
	if len(hosts) == 0 && service.Suits != nil {
		t.stuckSince = time.Time{} // a host that is just stopping or starting can seem to suit for a moment
		return
	}
	i := slices.IndexFunc(hosts, func(h Host) bool {
		if service.Suits == nil {
			return len(h.Reaches) > len(me.Reaches)
		}
		return slices.ContainsFunc(h.Reaches, func(backend string) bool { return !slices.Contains(me.Reaches, backend) })
	})
	patience := backoff.Delay(yieldAfter, yieldMax, int(t.r.yields.Load())+1)
	if i >= 0 && slices.Contains(me.Unreachable, hosts[i].Name) && !slices.Contains(hosts[i].Unreachable, me.Name) {
		patience += yieldAfter / 2 // the host may be dead, and its heartbeat about to expire
	}
	if i >= 0 && time.Since(t.stuckSince) >= patience && t.ctx.Err() == nil {
		t.r.yields.Add(1)
		t.end(&switchoverError{next: hosts[i].Name})
	}
}

// probeElection checks that the election service accepts a write, as an election needs. A read would
// also succeed on one that is full.
func (t *Tenure) probeElection(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, t.lease.duration())
	defer cancel()
	defer context.AfterFunc(t.life, cancel)() // resign must not wait for this request
	if err := t.describing.Acquire(ctx, 1); err != nil {
		return err
	}
	defer t.describing.Release(1)
	if t.ctx.Err() != nil { // the term is ending anyway, and its final description must stand
		return nil
	}
	return t.Notice(t.term.Describe(ctx, t.me, ""))
}

// switchoverError is the cause of a term that ends with a handover to host next.
type switchoverError struct {
	next      string
	requested bool // by an operator
}

func (e *switchoverError) Error() string { return "switchover to host " + e.next }

// HandOver performs a switchover. This host stops serving as in a graceful shutdown, and the other
// hosts leave the leader lock to next for a few seconds. If next is empty, the best-ranked host is
// chosen. HandOver returns when the lock has been released.
//
// It returns a [*TakenError] that names the leader if this host is not the leader, and a
// [*storage.InvalidError] if next cannot take over, or if the election service could not elect it.
func (r *Runner) HandOver(ctx context.Context, next string) error {
	t := r.currentTenure()
	if t == nil {
		return &TakenError{Leader: r.Status().Leader}
	}
	me := r.cfg.Host()
	if next == me.Name {
		return nil
	}
	hosts := r.Status().Hosts
	to, err := successor(me, hosts, next)
	// After a reload, a standby needs a few heartbeats to announce the new configuration.
	behind := func(h Host) bool { return !h.SameConfig(me) && (next == "" || h.Name == next) }
	for end := time.Now().Add(5 * heartbeatInterval); err != nil && slices.ContainsFunc(hosts, behind) && time.Now().Before(end); {
		if err := backoff.Sleep(ctx, recheckInterval); err != nil {
			return err
		} else if t.ctx.Err() != nil {
			return &TakenError{Leader: r.Status().Leader}
		}
		me, hosts = r.cfg.Host(), r.Status().Hosts
		to, err = successor(me, hosts, next)
	}
	if err != nil {
		return err
	}
	if err := t.probeElection(ctx); err != nil {
		if t.life.Err() != nil {
			return &TakenError{Leader: r.Status().Leader}
		}
		return &storage.InvalidError{Op: "switchover", Reason: "no host could be elected now, so this one keeps leading: " + err.Error()}
	}
	t.end(&switchoverError{next: to.Name, requested: true})
	select {
	case <-t.done:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
