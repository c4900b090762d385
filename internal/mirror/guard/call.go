package guard

import (
	"context"
	"errors"
	"io/fs"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/recordcache"
	"github.com/zeoraid/raidstorage/storage"
)

// Op is a kind of read. A backend may hang in only one of them, as when its blobs are on another disk.
type Op int

// The kinds of read.
const (
	OpLoad Op = iota
	OpIterate
	OpCurrentRecords
	OpBlob
	OpHistory
	OpUndoLog
	OpSize
	OpRoom
	opCheck
	opInspect
	opInventory
	ops
)

// String returns the name of the operation in errors.
func (op Op) String() string {
	return [ops]string{"load", "iterate", "iterate", "open blob", "history", "undo log", "size", "room", "check", "inspect", "inventory"}[op]
}

// maxGrace limits the wait for a read whose context is done.
const maxGrace = 100 * time.Millisecond

// grace returns the time in which a backend that does not hang is expected to react.
func (r *Replica) grace() time.Duration { return min(maxGrace, r.owner.Timeouts().Read/10) }

// read makes one call that changes nothing.
func read[T any](ctx context.Context, s *Storage, op Op, fn func(context.Context) (T, error)) (T, error) {
	value, err := timed(ctx, s, op, fn)
	return value, s.judge(ctx, op, err)
}

// timed makes a read whose outcome the caller must judge.
func timed[T any](ctx context.Context, s *Storage, op Op, fn func(context.Context) (T, error)) (T, error) {
	if s.purpose == Maintain {
		return deadline.Call(ctx, s.patientPolicy(), func(ctx context.Context) (T, error) { return await(ctx, s.r, op, fn, nil) })
	}
	limited := s.clientContext(ctx)
	defer limited.Release()
	return await(limited, s.r, op, fn, nil)
}

// readAs is like read, for a method of the optional interface C.
func readAs[C, T any](ctx context.Context, s *Storage, op Op, fn func(context.Context, C) (T, error)) (none T, _ error) {
	capability, err := storage.Can[C](s.r.raw)
	if err != nil {
		return none, err
	}
	return read(ctx, s, op, func(ctx context.Context) (T, error) { return fn(ctx, capability) })
}

// patientPolicy returns the policy for a read that waits for a remote backend as long as that is only busy.
func (s *Storage) patientPolicy() deadline.Policy {
	if s.r.remote {
		return deadline.ReadPolicy(s.r.owner.Timeouts().Read, s)
	}
	return deadline.ReadPolicy(s.r.owner.Timeouts().Read, nil)
}

// clientContext returns the context for a read on behalf of the application. It expires after Timeouts.Read, and
// allows the record cache. The caller must release it.
func (s *Storage) clientContext(ctx context.Context) *deadline.LazyContext {
	both := new(struct { // one allocation
		allowing recordcache.Allowing
		timed    deadline.LazyContext
	})
	both.allowing.Context = ctx
	both.timed.Context, both.timed.Timeout = &both.allowing, s.r.owner.Timeouts().Read
	return &both.timed
}

// await returns the result of fn, or an error soon after ctx is done. Only the reads of this module's own
// storages are trusted to do that themselves, which saves a goroutine for each.
func await[T any](ctx context.Context, r *Replica, op Op, fn func(context.Context) (T, error), late func(T)) (none T, _ error) {
	if r.can.Prompt && op != OpRoom && op != opInventory { // these two may wait for a disk in any storage
		return fn(ctx)
	}
	if err := r.admit(op); err != nil {
		return none, err
	}
	return abandonable(ctx, r, op, fn, late)
}

// judge classifies the outcome of a read, applies its consequence, and returns its error. ctx is the caller's.
func (s *Storage) judge(ctx context.Context, op Op, err error) error {
	if !IsFailure(ctx, err) {
		if err == nil && op != OpBlob { // a blob can be found and opened, and its reads still hang
			s.r.history.succeeded(op)
		}
		return err
	}
	hangs := IsTimeout(err)
	if hangs {
		s.r.history.timedOut[op].Store(&timeout{time.Now(), s.r})
	}
	// The blobs can be unreadable on every backend, which must not cost the quorum; see Storage.Blame. An iteration
	// looks for them too, and needs no permission to read a log that is open.
	iterates := op == OpIterate || op == OpCurrentRecords
	concernsBlobs := op == OpBlob || iterates && errors.Is(err, fs.ErrPermission)
	if hangs || !concernsBlobs {
		s.Blame(op, err)
	}
	return &failure{err, s.r}
}

// failure is the error of a read, together with the replica that has failed.
type failure struct {
	error
	r *Replica
}

func (f *failure) Unwrap() error { return f.error }

// Caused reports whether err is the failure of a read from r. Work on several backends needs to know which to avoid.
func (r *Replica) Caused(err error) bool {
	f, ok := errors.AsType[*failure](err)
	return ok && f.r == r
}

// Blame applies the consequence of a failed read. A Storage calls it itself, except for a blob that it cannot
// open or read in spite of a timely answer. The caller does that once another backend has done better.
func (s *Storage) Blame(op Op, err error) {
	if s.purpose == Serve || s.purpose == Confirm && IsTimeout(err) {
		s.r.owner.FailRead(s.r.named(op.String(), err))
	}
}

// IsFailure reports whether err, the result of a call under ctx, is a failure of the backend. An answer is none, and
// neither is a refusal or the effect of the caller's cancellation.
func IsFailure(ctx context.Context, err error) bool {
	if err == nil || ctx.Err() != nil || errors.Is(err, loadhint.ErrPacked) || errors.Is(err, loadhint.ErrWouldWait) {
		return false
	}
	if errtype.Is[*storage.CorruptError](err) && heal.ModeOf(ctx) == heal.Strict { // any other read would repair it
		return false
	}
	class := storage.Classify(err)
	return class != storage.ClassAnswer && class != storage.ClassRefusal
}

// IsTimeout reports whether err is a timeout.
func IsTimeout(err error) bool {
	timeout, ok := errors.AsType[interface {
		error
		Timeout() bool
	}](err)
	return ok && timeout.Timeout()
}
