package loadhint

import (
	"context"
	"sync/atomic"
)

// Job is background work, such as a pack or a verification, whose disk requests take turns with those of clients. A nil
// Job stands for any other caller.
type Job struct{ suspensions atomic.Int32 }

// jobKey is not part of [Reading], because a repair resets Reading to read another copy, and that read still belongs to the job.
type jobKey struct{}

// Background marks the calls under ctx as a job, unless they already belong to one.
func Background(ctx context.Context) context.Context {
	if JobOf(ctx) != nil {
		return ctx
	}
	return context.WithValue(ctx, jobKey{}, new(Job))
}

// JobOf returns the job of ctx, or nil.
func JobOf(ctx context.Context) *Job {
	j, _ := ctx.Value(jobKey{}).(*Job)
	return j
}

// SuspendPacing lets j work at full speed until resume is called. A job needs that while it holds a lock that clients or
// a recovery wait for (rule N4).
func (j *Job) SuspendPacing() (resume func()) {
	if j == nil {
		return func() {}
	}
	j.suspensions.Add(1)
	return func() { j.suspensions.Add(-1) }
}

// TakesTurns reports whether j is a job whose pacing is not suspended.
func (j *Job) TakesTurns() bool { return j != nil && j.suspensions.Load() == 0 }
