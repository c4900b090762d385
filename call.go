package raidstorage

import (
	"context"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/deadline"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/mirror/guard"
	"github.com/zeoraid/raidstorage/internal/mirror/limits"
)

// Package guard makes all calls to backends (rule D6). This file gives it the mirror's timeouts and faults, and
// has the kinds of round that the mirror uses.

var (
	_ guard.Owner  = (*session)(nil)
	_ guard.Member = (*session)(nil)
)

func (s *session) Replica() *guard.Replica  { return s.replica }
func (s *session) Start(f func()) bool      { return s.m.run(f) }
func (s *session) Faulted() <-chan struct{} { return s.faulted }
func (s *session) Panicked(p any) error     { return s.b.panicked(p) }

func (s *session) Timeouts() guard.Timeouts {
	t := &s.m.tunables().Timeouts
	return guard.Timeouts{Read: t.Read, Write: t.Vote, Switch: t.Finish, Pack: t.Pack, Check: checkTimeout(t), Close: t.Open}
}

// FailRead is like fault, but for a failed read. It spares the last serving backend, whose error
// goes to the caller. It also spares a Remote that timed out but may only be busy. A Remote that
// was silent for most of the timeout, while others respond, is hung and would delay the next commit
// as well.
func (s *session) FailRead(reason error) {
	mayBeBusy := s.remote != nil && isTimeout(reason) && (time.Since(s.remote.Heard()) < s.m.readTimeout()/2 || !s.othersLive())
	if !mayBeBusy && !s.m.closing() {
		s.faultUnlessLast(reason)
	}
}

// MayBeBusy accepts these explanations of a silence: a pack, a wait for a temporary file (rule D4), the other
// clients of a ZEO server, or blobs that share the connection to a host. The health check detects a ZEO server
// that is dead.
func (s *session) MayBeBusy(overdue time.Duration) bool {
	switch {
	case s.replica.Packing(), s.spoolReads.Load() > 0:
		return true
	case s.remote == nil:
		return false
	}
	return !s.replica.IsExportedDisk() || overdue < deadline.Allowance(0, s.m.stagingBytes.Load())
}

// serving returns the storage for a caller's read. If no other backend is left to try, a failure is no fault.
func (s *session) serving(last bool) *guard.Storage {
	if last {
		return s.replica.For(guard.ServeLast)
	}
	return s.replica.For(guard.Serve)
}

// isTimeout reports whether err is a timeout.
func isTimeout(err error) bool { return guard.IsTimeout(err) }

// silenceOf returns the silence tolerated in a call with this timeout. It grows with the timeout,
// because a long timeout indicates disks that are known to stall.
func silenceOf(timeout time.Duration) time.Duration { return max(limits.Silence, timeout/6) }

// readTimeout returns the current Timeouts.Read.
func (m *Mirror) readTimeout() time.Duration { return m.tunables().Timeouts.Read }

// detached returns the policy for work of several steps that may ignore its context. It runs in a goroutine
// of the mirror, and is abandoned if it has not returned Timeouts.Read after its cancellation.
func (m *Mirror) detached(timeout time.Duration) deadline.Policy {
	return deadline.Policy{Timeout: timeout, Start: m.run, Grace: m.readTimeout()}
}

// result is one backend's answer in a round.
type result[T any] = guard.Result[*session, T]

// round calls fn concurrently for each session, and waits until all have answered or been silent for timeout, or
// ctx is done. The caller judges the answers.
func round[T any](ctx context.Context, m *Mirror, op string, sessions []*session, timeout time.Duration,
	fn func(context.Context, int, guard.Direct) (T, error)) []result[T] {
	return runRound(ctx, m, op, guard.NewRound(ctx, sessions, fn, nil), timeout)
}

// commitRound is a round for one step of a commit. The timeout grows with the size of t. A backend
// that stays silent for a few seconds is abandoned if a write quorum has answered.
func commitRound[T any](ctx context.Context, t *mirrorTxn, op string, sessions []*session, timeout time.Duration,
	fn func(context.Context, int, guard.Direct) (T, error), late func(T, guard.Direct)) []result[T] {
	work := t.work()
	r := guard.NewRound(ctx, sessions, fn, late)
	r.Grace, r.Need = t.grace(timeout, work), t.m.tunables().WriteQuorum
	if op == "vote" && (t.log.file != nil || t.log.blobs) {
		r.EndIfSpoolFails()
	}
	return runRound(ctx, t.m, op, r, timeout+work)
}

// runRound sends the calls of r and returns the results. The timeout starts when the transactions in
// flight have completed (rule L8).
func runRound[T any](ctx context.Context, m *Mirror, op string, r *guard.Round[*session, T], timeout time.Duration) []result[T] {
	before := m.pipeline.newest()
	r.Send()
	if before != nil {
		r.WaitBehind(ctx, before.done, before.failureOf)
	}
	r.Wait(ctx, timeout)
	return r.Results(op)
}

// onWorker runs fn on the worker of s, which orders it with the commits. A failure is a fault of s, unless ctx
// is done, or it is that of another backend from which fn reads.
func onWorker[T any](ctx context.Context, m *Mirror, op string, s *session, fn func(context.Context) (T, error)) (T, error) {
	return writeOnWorker(ctx, m, op, s, func(ctx context.Context, _ guard.Direct) (T, error) { return fn(ctx) })
}

// writeOnWorker is like onWorker, for a function that writes to s.
func writeOnWorker[T any](ctx context.Context, m *Mirror, op string, s *session, fn func(context.Context, guard.Direct) (T, error)) (T, error) {
	r := round(ctx, m, op, []*session{s}, m.tunables().Timeouts.Vote, func(ctx context.Context, _ int, d guard.Direct) (T, error) { return fn(ctx, d) })[0]
	if r.Err != nil && ctx.Err() == nil && Classify(r.Err) == ClassFailure && !errtype.Is[*iterationError](r.Err) {
		s.fault(r.Err)
	}
	return r.Value, r.Err
}
