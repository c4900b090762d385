package autopack

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/disk/olddata"
	"github.com/zeoraid/raidstorage/internal/inspect/siblings"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/packtime"
	"github.com/zeoraid/raidstorage/internal/server/process/packsize"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/internal/text/pointintime"
	"github.com/zeoraid/raidstorage/storage"
)

const (
	// pollInterval is the longest sleep. Timers do not follow a jump of the wall clock.
	pollInterval = time.Minute
	// Bounds of the delay after a failure. Each attempt may read the whole database.
	minRetry, maxRetry = 5 * time.Minute, time.Hour
	// largeJump is the difference between clocks that is worth reporting. After a smaller jump back,
	// runs are not repeated; after a larger one, the schedule would otherwise pause for too long.
	largeJump = 24 * time.Hour
)

// runner is the state of a Scheduler's goroutine. Config.Schedule is the schedule of the current step.
type runner struct {
	Config
	owner     *Scheduler
	firstSeen time.Time // the reference for the wall clock if there is no saved state

	state    *state    // nil until it is loaded
	unsaved  bool      // state has changed in a way that a successor must know
	saved    time.Time // monotonic, as are measured and retry
	measured time.Time // when the wall clock was last read

	due      time.Time // the run that the fields below belong to
	blocked  string    // why it has not completed
	failures int
	retry    time.Time
}

func (r *runner) run(ctx context.Context) {
	timer := time.NewTimer(pollInterval)
	defer timer.Stop()
	for {
		select {
		case <-r.owner.changed:
		case <-timer.C:
		case <-ctx.Done():
			if r.state != nil {
				r.readClock()
				ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
				_ = r.save(ctx) // a successor can do without it
				cancel()
			}
			return
		}
		r.owner.mu.Lock()
		schedule := r.owner.schedule
		r.owner.mu.Unlock()
		if schedule.off() {
			r.turnOff(ctx)
			timer.Stop()
			continue
		}
		r.Schedule = schedule
		timer.Reset(r.step(ctx))
	}
}

// turnOff makes a later schedule begin with its next time.
func (r *runner) turnOff(ctx context.Context) {
	if r.state != nil {
		r.state.Calendar, r.state.Last = "", nil
		_ = r.save(ctx) // at worst, a later schedule reports a missed run
	}
	r.publish(Status{State: StateIdle}, "")
}

// step does what is due, and returns the time until the next step.
func (r *runner) step(ctx context.Context) time.Duration {
	if r.state == nil {
		if err := r.load(ctx); err != nil {
			r.publish(Status{State: StateWaiting, Reason: err.Error(), Next: r.Clock().Add(pollInterval)}, err.Error())
			return pollInterval
		}
	}
	s, calendar, now := r.state, r.Schedule.Calendar, r.readClock()
	if s.Calendar != calendar.text || s.Done.After(now.Add(largeJump)) {
		s.Calendar = calendar.text
		s.Done = now
		s.Begun = nil
		r.unsaved = true
	}
	due := calendar.latest(now)
	if due.After(s.Done) {
		r.attempt(ctx, due, now)
	}
	if ctx.Err() != nil {
		return pollInterval
	}
	if r.unsaved || time.Since(r.saved) >= saveInterval {
		if err := r.save(ctx); err != nil {
			r.Logger.Info("cannot save the state of the pack schedule; will retry", "err", err)
		}
	}
	st := Status{State: StateIdle, Next: calendar.Next(now)}
	if s.Done.After(now) {
		st.Next = calendar.Next(s.Done)
	} else if due.After(s.Done) {
		st.State, st.Reason = StateWaiting, r.blocked
		if at := r.Clock().Add(max(pollInterval, time.Until(r.retry))); at.Sub(due) <= r.Schedule.Window {
			st.Next = at
		}
	}
	r.publish(st, r.problem())
	return min(pollInterval, st.Next.Sub(r.Clock()))
}

// readClock returns the wall clock's time, after recording any jump.
func (r *runner) readClock() time.Time {
	last := r.Mirror.Status().LastTID
	now, measured := r.Clock().UTC(), time.Now()
	seconds := r.state.Clock.observe(now, measured.Sub(r.measured), r.Schedule.Retention)
	r.measured = measured
	if packtime.Ahead(last, now) {
		r.state.Clock.mark(last, r.Schedule.Retention)
	} else {
		r.state.Clock.Marks = nil
	}
	if seconds > int64(largeJump.Seconds()) {
		r.Logger.Info("clock has advanced while no server measured it; scheduled packs keep more history for one retention period", "hours", seconds/3600)
	}
	return now
}

// attempt advances the run that was scheduled for due.
func (r *runner) attempt(ctx context.Context, due, now time.Time) {
	st := r.Mirror.Status()
	run := r.plan(ctx, due, st.LastTID)
	begun := r.state.Begun
	if begun != nil && !begun.Due.Equal(due) {
		begun = nil
	}
	if !r.due.Equal(due) {
		r.due = due
		r.blocked = ""
		r.failures = 0
		r.retry = time.Time{}
		if begun != nil { // the pack may have crashed the server, and must not do so in a tight loop
			r.blocked, r.failures = "the last attempt was interrupted", r.state.Attempts
			r.retry = time.Now().Add(backoff.Delay(minRetry, maxRetry, r.failures))
		}
	}
	switch {
	case begun != nil && packed(st, begun.Through):
		r.finish(*begun)
	case packed(st, run.Through) && !siblings.Of(r.Mirror).MayHaveKept(): // an idle mirror needs a second round too
		r.removeOldFiles(ctx, st)
		r.finish(run)
	case begun != nil && st.Pack != nil: // the mirror may be repeating the interrupted pack
		r.blocked = "another pack is running"
	case now.Sub(due) > r.Schedule.Window:
		if last := r.state.Last; last != nil && last.Due.Equal(due) { // its failure is the final result
			r.state.Done, r.state.Begun, r.unsaved = due, nil, true
			return
		}
		run.Result, run.Reason = ResultMissed, cmp.Or(r.blocked, "the server was stopped during its window, or the clock has jumped")
		r.finish(run)
	case time.Now().Before(r.retry):
	default:
		if r.blocked = r.obstacle(st, run.Through); r.blocked == "" {
			r.pack(ctx, run, st)
		}
	}
}

// plan returns the run for due, with its pack time and the result that a successful pack will have.
func (r *runner) plan(ctx context.Context, due time.Time, last storage.TID) Run {
	wanted := due.Add(-r.Schedule.Retention)
	safe := r.state.Clock.discount(wanted)
	run := Run{Due: due, Through: min(storage.TIDFromTime(safe), last), Result: ResultOK}
	if marked := r.state.Clock.expired(r.Schedule.Retention); marked > run.Through && r.inLog(ctx, marked) {
		run.Through = marked
	} else if wanted.Sub(safe) > largeJump && run.Through < last {
		run.Result, run.Reason = ResultLimited, "kept the history since "+pointintime.Format(storage.TIDFromTime(safe), time.UTC)+", because the clock has jumped or the schedule was not running"
	}
	return run
}

// inLog reports whether the mirror has a transaction. After a restore, new ones can have earlier tids than a mark.
func (r *runner) inLog(ctx context.Context, tid storage.TID) bool {
	ctx, cancel := context.WithTimeout(ctx, pollInterval)
	defer cancel()
	found, _, err := compare.FirstFrom(ctx, r.Mirror, tid, tid)
	return err == nil && found == tid
}

// packed reports whether all in-sync backends have completed a pack to through or later.
func packed(st raidstorage.Status, through storage.TID) bool {
	m := st.Membership
	return through == 0 || m.PackHorizon >= through && m.Unfinished == nil &&
		!slices.ContainsFunc(m.Unpacked, func(name string) bool { return slices.Contains(m.InSync, name) })
}

// removeOldFiles ends the files from before the last pack, in a run that has nothing else to remove.
// Otherwise an idle mirror would keep them for ever.
func (r *runner) removeOldFiles(ctx context.Context, st raidstorage.Status) {
	hasOld := func(b raidstorage.BackendStatus) bool {
		files := r.DiskUsage(ctx, b.Name).OldFiles
		return files != nil && slices.ContainsFunc(*files, func(f storage.OldFile) bool { return f.Kind == olddata.Packed })
	}
	if r.DiskUsage == nil || st.Condition != raidstorage.Optimal || !slices.ContainsFunc(st.Backends, hasOld) {
		return
	}
	// A pack to time 0 removes no history, so the backup does not matter.
	if err := r.Mirror.Pack(ctx, storage.PackOptions{NoWait: true, IgnoreBackup: true}); err != nil && ctx.Err() == nil {
		r.Logger.Warn("files from before the last pack stay until the next one", "err", err)
	}
}

// obstacle returns why the pack must wait, or "".
func (r *runner) obstacle(st raidstorage.Status, through storage.TID) string {
	if st.Condition != raidstorage.Optimal { // a pack would rewrite the remaining replicas, and delay the resync
		return "the mirror is " + st.Condition.String()
	}
	if r.PackLimit == nil {
		return ""
	}
	switch archived, err := r.PackLimit(); { // the mirror enforces the limit too (rule K11), but would pack less
	case err != nil:
		return "the progress of the backup is unknown: " + err.Error()
	case archived < through:
		return "the backup has not reached the pack time"
	}
	return ""
}

// pack makes one attempt to pack the mirror.
func (r *runner) pack(ctx context.Context, run Run, st raidstorage.Status) {
	s, start := r.state, time.Now()
	_, before, sizeErr := r.Mirror.Size(ctx)
	unpacked := packsize.Take(ctx, r.Mirror, st.Membership.InSync)
	run.Started = r.Clock().UTC()
	running := Status{State: StateRunning, Started: run.Started}
	if sizeErr == nil && s.Size > 0 {
		running.Expected = time.Duration(float64(s.Took) * float64(before) / float64(s.Size))
	}
	r.publish(running, r.problem())
	opts := storage.PackOptions{Through: run.Through, GC: true, NoWait: true}
	err := r.checkSpace(ctx, st, opts)
	checked := time.Since(start)
	if err == nil {
		s.Begun, s.Attempts = new(run), r.failures+1
		err = r.save(ctx)
	}
	if err == nil {
		r.owner.scheduled.Store(uint64(run.Through))
		err = r.Mirror.Pack(olddata.Repeating(ctx, r.failures > 0), opts)
	}
	switch busy, isBusy := errors.AsType[*storage.BusyError](err); {
	case err == nil:
		s.Took, s.Size = time.Since(start), before
		if saving := packsize.Between(unpacked, packsize.Take(ctx, r.Mirror, st.Membership.InSync)); saving != nil {
			run.Freed = saving.Data + saving.Blobs
		}
		if unknown := siblings.Of(r.Mirror).LastUnknown(); unknown != nil {
			if run.Reason != "" {
				run.Reason += "; "
			}
			run.Reason += "removed no garbage, because " + unknown.Error()
		}
		r.finish(run)
	case ctx.Err() != nil: // the run stays due for a successor
	case isBusy:
		s.Begun, r.unsaved, r.blocked = nil, true, "the mirror is busy with a "+busy.Holder
		r.retry = time.Now().Add(10 * checked) // checkSpace may have read the whole database
	default:
		r.failures++
		delay := backoff.Delay(minRetry, maxRetry, r.failures)
		run.Result, run.Reason, run.Ended = ResultFailed, fmt.Sprintf("%.1000s", strings.Join(strings.Fields(err.Error()), " ")), r.Clock().UTC()
		s.Last, s.Begun, r.unsaved = &run, nil, true
		r.blocked, r.retry = "the last attempt failed", time.Now().Add(delay)
		r.Logger.Info("scheduled pack failed", "tid", run.Through, "next_attempt", delay, "err", err) // the warning is logged too
	}
}

// checkSpace returns an error if the packed file would not fit on a backend's disk. A full disk would
// also fail the commits that run during the pack.
func (r *runner) checkSpace(ctx context.Context, st raidstorage.Status, opts storage.PackOptions) error {
	if r.DiskUsage == nil {
		return nil
	}
	var estimate *storage.PackEstimate
	for _, name := range st.Membership.InSync {
		usage := r.DiskUsage(ctx, name)
		space := cmp.Or(usage.PackSpace, usage.Free)
		if space < 0 || space >= usage.Data {
			continue
		}
		if estimate == nil {
			e, err := r.Mirror.EstimatePack(ctx, opts)
			if err != nil && !errors.Is(err, errors.ErrUnsupported) {
				return fmt.Errorf("estimate the size of the packed file: %w", err)
			}
			estimate = &e
		}
		if need := usage.Data - estimate.Bytes; space < need {
			return fmt.Errorf("backend %s has %s of disk space for the packed file, which needs %s",
				name, plaintext.Size(space), plaintext.Size(need))
		}
	}
	return ctx.Err() // a shutdown may have cut a measurement short
}

// finish records the final result of a run.
func (r *runner) finish(run Run) {
	s := r.state
	run.Ended = r.Clock().UTC()
	s.Done = run.Due
	s.Begun = nil
	s.Last = &run
	r.unsaved = true
	if run.Result != ResultMissed {
		s.LastSuccess = run.Ended
	}
	r.Logger.Info("scheduled pack ended", "result", run.Result, "tid", run.Through, "freed_bytes", run.Freed, "reason", run.Reason)
}

// problem returns the message of the mirror's warning, or "". A manual pack makes up for a run that
// did not succeed.
func (r *runner) problem() string {
	st, last, unsearched := r.Mirror.Status(), r.state.Last, siblings.Of(r.Mirror).Failure()
	switch {
	case last != nil && last.Result == ResultFailed && !packed(st, last.Through):
		return "the scheduled pack failed: " + last.Reason
	case last != nil && last.Result == ResultMissed && !packed(st, last.Through):
		return "the scheduled pack was missed: " + last.Reason
	case last != nil && unsearched != nil:
		return "the last pack removed no garbage, because " + unsearched.Error()
	case st.LastTID > storage.TIDFromTime(r.Clock().Add(largeJump)) && r.state.Clock.expired(r.Schedule.Retention) == 0:
		return "scheduled packs keep all recent history: the last transaction is dated in the future, " + pointintime.Format(st.LastTID, time.UTC)
	}
	return ""
}

// publish updates the Scheduler's status and the mirror's warning.
func (r *runner) publish(st Status, problem string) {
	if st.Failing = problem != ""; st.Failing {
		hint := "fix the cause, then wait for the next attempt"
		s, keptGarbage := r.state, siblings.Of(r.Mirror).Failure() != nil
		hasRun := s != nil && s.Last != nil && s.Last.Through != 0
		if hasRun && (keptGarbage || !packed(r.Mirror.Status(), s.Last.Through)) {
			hint += ", or run: " + cmdline.Build("pack", "-to", s.Last.Through.String()) // it keeps what the schedule keeps
		} else if s != nil && len(s.Clock.Marks) > 0 {
			hint = "check the clock; if it is right, this warning ends after one pack-retention"
		}
		r.Mirror.SetWarning(raidstorage.Warning{Kind: Warning, Message: problem, Hint: hint})
	} else {
		r.Mirror.ClearWarning(Warning, "")
	}
	if r.state != nil && r.state.Last != nil {
		st.Expected = cmp.Or(st.Expected, r.state.Took)
		st.Last, st.LastSuccess = new(*r.state.Last), r.state.LastSuccess
	}
	r.owner.mu.Lock()
	defer r.owner.mu.Unlock()
	r.owner.status = st
}
