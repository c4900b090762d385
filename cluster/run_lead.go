package cluster

import (
	"context"
	"errors"
	"maps"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage"
)

// Tenure is what a host has while it leads in a term. Its methods may be called from any
// goroutine, also when the term is over.
type Tenure struct {
	r        *Runner
	term     Term
	number   uint64
	since    time.Time
	previous Leader // of the term before
	chosen   bool   // this host was forced or named to lead, other than as a stand-in for a faulty one

	// The keeper's own.
	me          Host      // as the seat has it
	stuck       time.Time // since when there are no commits; zero: there are
	outranked   time.Time // since when a host of a better tier is available; zero: none is
	steppedDown time.Time // when it began to hand over to that host

	// life lasts from the taking of the seat until Lead has returned, or another host leads.
	// ctx, which Lead has, ends with it, or earlier when the end is planned.
	life context.Context
	kill context.CancelCauseFunc
	ctx  context.Context
	end  context.CancelCauseFunc

	group sync.WaitGroup // all goroutines of the term
	done  chan struct{}  // closed when the seat is given up
	lease lease
	asked rounds
	moved atomic.Int64 // when there was a sign of progress, as the time.Duration after since

	mu      sync.Mutex // guards the fields below
	service *Service   // nil until clients are served
	served  time.Time
	loaded  map[string]uint64 // epochs of the records, by mirror
	sent    map[string]uint64 // those of the last changes, which may have been stored or not
	stalled *StalledError     // why the seat is to be left to others; nil: it is not
}

// Service is what a Tenure wants to know of the server that leads. Nil functions are not asked.
type Service struct {
	// Works returns if the locks of the server and its mirrors can be had. While it does not
	// return the lease is not renewed, so that another host takes over. It must not wait for
	// storages: a disk that hangs is no reason for that.
	Works func()
	// Stands returns nil if the term is still the last one, by what the members of all mirrors
	// say. It is asked when the seat cannot be.
	Stands func(ctx context.Context) error
	// Commits tells whether the mirrors take commits. If they do not for some seconds, and
	// another host reaches more members, then that one is to lead. It must not wait either.
	Commits func() bool
}

// handOverError ends a term by an operator's will.
type handOverError struct{ next string }

func (e *handOverError) Error() string { return "switchover to host " + e.next }

// errSeatLeft ends what belongs to a term when its end was a planned one.
var errSeatLeft = errors.New("this host is no longer the leader")

// lead leads for a term, after that of last.
func (r *Runner) lead(ctx context.Context, term Term, last Leader) {
	t := &Tenure{r: r, term: term, number: term.Number(), since: time.Now(), previous: last, me: r.Me(), done: make(chan struct{}), loaded: make(map[string]uint64), sent: make(map[string]uint64)}
	r.overtaken(last) // an operator may have forced this host since it was checked
	t.me.Failure = last.Failure
	t.chosen = r.isForced() || last.Next == t.me.Name && last.Fault == ""
	t.life, t.kill = context.WithCancelCause(context.WithoutCancel(ctx))
	t.ctx, t.end = context.WithCancelCause(t.life)
	stop := context.AfterFunc(ctx, func() { t.end(context.Cause(ctx)) })
	defer stop()
	defer close(t.done)
	r.seen.term(t.number)
	r.began(t)
	r.cfg.Logger.Info("takeover started", "term", t.number)
	t.group.Go(t.keep)

	err := r.cfg.Lead(t.watched(), t)
	cause := context.Cause(t.ctx)
	if cause == nil && err == nil {
		err = errors.New("the server stopped unexpectedly")
	}
	t.kill(errSeatLeft)
	t.asked.close()
	t.group.Wait()
	t.lease.over()
	r.hung.Store(false)
	if _, left := errors.AsType[*StalledError](context.Cause(t.life)); left {
		return // it was told when the seat was given up
	}
	if deposed, ok := errors.AsType[*raidstorage.DeposedError](context.Cause(t.life)); ok {
		r.ended(t, deposed, nil) // what else failed then is its consequence
		return
	}
	t.resign(cause, err)
	r.ended(t, cause, err)
}

// maxFailure bounds Host.Failure, in bytes.
const maxFailure = 2000

// resign releases the leader lock. If that fails, the lock is free when the lease expires. cause is
// the reason for a planned end, and failure the error of an unplanned one.
func (t *Tenure) resign(cause, failure error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.life), askTimeout)
	defer cancel()
	served := t.isServing()
	me, next := t.me, ""
	me.Fault = t.r.cfg.Host().Fault
	switch {
	case cause == nil:
		text := "host " + me.Name + " could not lead: " + failure.Error()
		me.Failure = strings.ToValidUTF8(text[:min(len(text), maxFailure)], "")
	case served:
		me.Failure = ""
	}
	if to, ok := errors.AsType[*handOverError](cause); ok {
		next = to.next
	}
	if !served {
		me.Idle = t.previous.Idle + 1
	}
	var err error
	if next != "" || !served || me.Failure != t.me.Failure {
		err = t.term.Describe(ctx, me, next)
	}
	if err = errors.Join(err, t.term.Resign(ctx)); err != nil {
		t.r.seatFailed("release the leader lock", err)
	}
}

// Number is that of the term, see Term.
func (t *Tenure) Number() uint64 { return t.number }

// Forced tells whether an operator insists on it that this host leads now, see Config.Force. It is
// over when clients are served.
func (t *Tenure) Forced() bool { return t.r.isForced() }

// ForcedAtStart tells whether Config.Force is what the operator insists by, and not Runner.Force.
func (t *Tenure) ForcedAtStart() bool {
	f := t.r.insists()
	return f.on && f.atStart
}

// ForcedAnew tells whether it is certain that this was never obeyed before. Where a host has lost its
// StateDir, Config.Force may have been left from long ago.
func (t *Tenure) ForcedAnew() bool {
	f := t.r.insists()
	return f.on && f.anew
}

// Serving tells that clients are served from now on. It does nothing when the term is over.
func (t *Tenure) Serving(s Service) {
	t.mu.Lock()
	if t.life.Err() != nil {
		t.mu.Unlock()
		return
	}
	first := t.service == nil
	t.service = &s
	if first {
		t.served = time.Now()
	}
	t.mu.Unlock()
	if first {
		t.r.stalled.Store(false)
		t.r.serves(t)
	}
}

// Confirm asks whether the term is still the last one, as is to be done after a member was
// opened and before it is used.
func (t *Tenure) Confirm(ctx context.Context) error { return t.Notice(t.term.Confirm(ctx)) }

// Notice returns err. If it says that another host leads, whoever has found it out, then the
// term ends, and the context of Lead with it. So it does within a second or two for a *StalledError,
// unless clients are served: the seat is left to others, though Lead may not return for long.
func (t *Tenure) Notice(err error) error {
	if stalled, ok := errors.AsType[*StalledError](err); ok {
		t.mu.Lock()
		t.stalled = stalled
		t.mu.Unlock()
	}
	if deposed, ok := errors.AsType[*raidstorage.DeposedError](err); ok {
		t.r.seen.term(deposed.Newest)
		t.kill(deposed)
	}
	return err
}

// epochs returns those of the records, as the others are told.
func (t *Tenure) epochs() map[string]uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return maps.Clone(t.loaded)
}

// Sent returns the epoch of the last change of a mirror's record that was sent to its register in this
// term, whether or not it was stored; 0: none was.
func (t *Tenure) Sent(mirror string) uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.sent[mirror]
}

func (t *Tenure) sends(mirror string, epoch uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.sent[mirror] = max(t.sent[mirror], epoch)
}

func (t *Tenure) has(mirror string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	_, ok := t.loaded[mirror]
	return ok
}

// loads notes the epoch of a mirror's record. Answers may overtake each other.
func (t *Tenure) loads(mirror string, epoch uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if have, ok := t.loaded[mirror]; ok && have >= epoch {
		return
	}
	t.loaded[mirror] = epoch
	t.r.seen.epochs(t.number, t.loaded)
}

// HandOver has another host lead: this one ends as when it is told to end, and the others leave
// the seat to next for a few seconds. If next is "" the host with the best rank is
// taken. It returns when the seat is given up. A *TakenError says that this host does not lead,
// and who does; an *raidstorage.InvalidError that next cannot.
func (r *Runner) HandOver(ctx context.Context, next string) error {
	status := r.Status()
	t := r.leading()
	if t == nil {
		return &TakenError{Leader: status.Leader}
	}
	me := r.cfg.Host()
	if next == me.Name {
		return nil
	}
	to, err := successor(me, status.Hosts, next)
	if err != nil {
		return err
	}
	t.end(&handOverError{to.Name})
	select {
	case <-t.done:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
