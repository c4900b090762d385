package cluster

import (
	"context"
	"errors"
	"maps"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/storage"
)

// Tenure represents this host's leadership during one term. It is safe for concurrent use, even
// after the term has ended.
type Tenure struct {
	r        *Runner
	term     Term
	number   uint64
	since    time.Time
	previous Leader // the leader of the previous term
	chosen   bool   // this host was forced or named to lead, other than as a stand-in for a faulty one

	describing *semaphore.Weighted // guards me, and is held while it is stored; that request may hang
	me         Host                // as stored in the election service

	// These fields belong to renewLoop while it runs.
	stuckSince     time.Time // since when commits are impossible, or zero
	outrankedSince time.Time // since when a host of a better tier is available, or zero
	steppedDown    time.Time // when the handover to that host began

	// life lasts from acquiring the lock until Lead has returned or another host leads. ctx is
	// passed to Lead. It ends with life, or earlier for a planned shutdown.
	life context.Context
	kill context.CancelCauseFunc
	ctx  context.Context
	end  context.CancelCauseFunc

	group    sync.WaitGroup // all goroutines of the term
	done     chan struct{}  // closed when the lock has been released
	lease    lease
	confirms confirmQueue
	progress atomic.Int64 // the time of the last progress, as a time.Duration after since

	mu           sync.Mutex // guards the fields below
	service      *Service   // nil until clients are served
	servingSince time.Time
	loaded       map[string]uint64 // the epoch of each mirror's record
	sent         map[string]uint64 // the epochs of the last updates, whether or not they were stored
	stalled      *StalledError     // why the lock must be released early, or nil
}

// Service holds the health checks that a [Tenure] runs on the leader's server. Nil functions are
// skipped.
type Service struct {
	// Works is a liveness check that returns once it has acquired the locks of the server and its
	// mirrors. While it blocks, the lease is not renewed, so that another host takes over. It must
	// not wait for storages, because a hung disk is no reason for a failover.
	Works func()
	// Stands returns nil if the backends of all mirrors confirm that the term is still current. It
	// is used when the election service is unreachable.
	Stands func(ctx context.Context) error
	// Commits reports whether the mirrors accept commits. If they do not for several seconds, and
	// another host reaches more backends, the leader hands over to that host. It must not block.
	Commits func() bool
	// Suits reports whether next could commit to all mirrors with the backends that it reaches. A leader hands
	// over by itself only to such a host; if it cannot commit, even to one that reaches no more backends. It must not block.
	Suits func(next Host) bool
	// BeforeUpdate may delay or refuse an update of a mirror's membership record. Its context also ends
	// with that of [Config.Lead].
	BeforeUpdate func(ctx context.Context, mirror string, next raidstorage.Membership) error
}

// errNotLeader is the cause of Tenure.life after a planned end.
var errNotLeader = errors.New("this host is no longer the leader")

// lead runs Config.Lead for one term. last is the leader of the previous term.
func (r *Runner) lead(ctx context.Context, term Term, last Leader) {
	t := &Tenure{
		r: r, term: term, number: term.Number(), since: time.Now(), previous: last, me: r.Me(),
		describing: semaphore.NewWeighted(1),
		done:       make(chan struct{}), loaded: make(map[string]uint64), sent: make(map[string]uint64),
	}
	r.cancelStaleForce(last) // an operator may have forced this host since it was checked
	t.me.Failure = last.Failure
	t.chosen = r.isForced() || last.Next == t.me.Name && last.Fault == ""
	t.life, t.kill = context.WithCancelCause(context.WithoutCancel(ctx))
	t.ctx, t.end = context.WithCancelCause(t.life)
	stop := context.AfterFunc(ctx, func() { t.end(context.Cause(ctx)) })
	defer stop()
	defer close(t.done)
	r.history.observeTerm(t.number)
	r.recordTermStart(t)
	r.cfg.Logger.Info("takeover started", "term", t.number)
	t.group.Go(t.renewLoop)
	if store, ok := term.(interface{ Prefetch(context.Context) }); ok { // see package etcd
		store.Prefetch(t.ctx)
	}

	err := r.cfg.Lead(t.leadContext(), t)
	cause := context.Cause(t.ctx)
	if cause == nil && err == nil {
		err = errors.New("the server stopped unexpectedly")
	}
	t.kill(errNotLeader)
	t.confirms.close()
	t.group.Wait()
	t.lease.expire()
	r.hung.Store(false)
	if _, left := errors.AsType[*StalledError](context.Cause(t.life)); left {
		return // abandon has recorded the end
	}
	if deposed, ok := errors.AsType[*storage.DeposedError](context.Cause(t.life)); ok {
		r.recordTermEnd(t, deposed, nil) // any other failure is a consequence
		return
	}
	t.resign(cause, err)
	r.recordTermEnd(t, cause, err)
}

// maxFailure bounds Host.Failure, in bytes.
const maxFailure = 2000

// resign releases the leader lock. If that fails, the lock is free when the lease expires. cause is
// the reason for a planned end, and failure the error of an unplanned one.
func (t *Tenure) resign(cause, failure error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.life), requestTimeout)
	defer cancel()
	_ = t.describing.Acquire(context.WithoutCancel(ctx), 1) // all other requests have ended with t.life
	defer t.describing.Release(1)
	served := t.isServing()
	me, next := t.me, ""
	current := t.r.cfg.Host()
	me.Fault, me.DiskHung, me.LeadHung = current.Fault, current.DiskHung, false
	switch {
	case cause == nil:
		text := "host " + me.Name + " could not lead: " + failure.Error()
		if len(text) > maxFailure {
			const mark = "... (that host's log has the rest)"
			text = text[:maxFailure-len(mark)] + mark
		}
		me.Failure = strings.ToValidUTF8(text, "")
	case served:
		me.Failure = ""
	}
	me.Planned = cause != nil && (served || t.previous.Planned)
	if to, ok := errors.AsType[*switchoverError](cause); ok {
		next, me.Planned = to.next, to.requested
	}
	if !served {
		me.Idle = t.previous.Idle + 1
	}
	var err error
	if cause != nil || !served || me.Failure != t.me.Failure {
		err = t.term.Describe(ctx, me, next)
	}
	if err = errors.Join(err, t.term.Resign(ctx)); err != nil {
		t.r.recordServiceError("release the leader lock", err)
	}
}

// Number returns the number of the term. See [Term].
func (t *Tenure) Number() uint64 { return t.number }

// Forced reports whether an operator has forced this takeover. See [Config.Force]. It returns false
// once clients are served.
func (t *Tenure) Forced() bool { return t.r.isForced() }

// ForcedAtStart reports whether the takeover was forced by [Config.Force] rather than by
// [Runner.Force].
func (t *Tenure) ForcedAtStart() bool {
	f := t.r.currentForce()
	return f.active && f.atStart
}

// ForcedAnew reports whether the takeover is forced by a request that has certainly not taken
// effect before. If a host has lost its StateDir, [Config.Force] may be left over from an earlier
// start.
func (t *Tenure) ForcedAnew() bool {
	f := t.r.currentForce()
	return f.active && f.fresh
}

// Serving marks the takeover as complete: the host serves clients from now on. It does nothing if
// the term has ended.
func (t *Tenure) Serving(s Service) {
	t.mu.Lock()
	if t.life.Err() != nil {
		t.mu.Unlock()
		return
	}
	first := t.service == nil
	t.service = &s
	if first {
		t.servingSince = time.Now()
	}
	t.mu.Unlock()
	if first {
		t.r.stalled.Store(false)
		t.r.recordServing(t)
	}
}

// Confirm checks that the term is still current. Call it after opening a backend and before using
// it.
func (t *Tenure) Confirm(ctx context.Context) error { return t.Notice(t.term.Confirm(ctx)) }

// Notice inspects err and returns it unchanged. If err is a [*storage.DeposedError] from any
// source, the term ends and the context of [Config.Lead] is cancelled. A [*StalledError] has the
// same effect within a second or two, unless clients are already served: the leader lock is
// released, even though Lead may not return for a long time.
func (t *Tenure) Notice(err error) error {
	if stalled, ok := errors.AsType[*StalledError](err); ok {
		t.mu.Lock()
		t.stalled = stalled
		t.mu.Unlock()
	}
	if yield, ok := errors.AsType[*YieldError](err); ok {
		t.end(&switchoverError{next: yield.Next, requested: true})
	}
	if deposed, ok := errors.AsType[*storage.DeposedError](err); ok {
		t.r.history.observeTerm(deposed.Newest)
		t.kill(deposed)
	}
	return err
}

// epochs returns the epochs of the membership records, for the heartbeat.
func (t *Tenure) epochs() map[string]uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return maps.Clone(t.loaded)
}

// Sent returns the epoch of the last membership update that was sent to the mirror's membership
// store in this term, whether or not it was stored. It returns 0 if none was sent.
func (t *Tenure) Sent(mirror string) uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.sent[mirror]
}

func (t *Tenure) recordSent(mirror string, epoch uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.sent[mirror] = max(t.sent[mirror], epoch)
}

func (t *Tenure) hasLoaded(mirror string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	_, ok := t.loaded[mirror]
	return ok
}

// recordEpoch records the epoch of a mirror's record. Responses may arrive out of order.
func (t *Tenure) recordEpoch(mirror string, epoch uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if have, ok := t.loaded[mirror]; ok && have >= epoch {
		return
	}
	t.loaded[mirror] = epoch
	t.r.history.observeEpochs(t.number, t.loaded)
}

func (t *Tenure) isServing() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.service != nil
}

// checks returns the argument of Serving, or the zero value.
func (t *Tenure) checks() Service {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.service == nil {
		return Service{}
	}
	return *t.service
}
