package raidstorage

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/zeoraid/raidstorage/internal/compare"
	"github.com/zeoraid/raidstorage/internal/limits"
	"github.com/zeoraid/raidstorage/internal/logcopy"
)

// A recovery brings one backend, the target, to the end of the log, while commits
// go on (docs/rules.md, V1 to V8 and F1):
//
//	compare  find the last transaction that the target has in common with the
//	         backends in sync, by content; roll back or refuse what it has after that
//	         (recovery_rollback.go)
//	copy     append what is missing, each transaction as it is, on condition that
//	         the target still ends at its predecessor; round after round, as the
//	         log grows meanwhile
//	align    if they were packed apart, pack the target as the others were, or refuse
//	         it (recovery_align.go)
//	join     with the commit slot held: copy the last few, unless that takes too long,
//	         compare the ends by content, write the record, open it for reads and commits
//
// Only acknowledged transactions are copied. The record is written before anything
// counts on the target. Crash points: during the copy the target is a beginning of
// the log, and the next recovery goes on from there; after the record was written it
// holds every acknowledged transaction.

// RecoverOptions configures the resync of a backend by [Mirror.RecoverWith].
type RecoverOptions struct {
	// Full compares the entire history, instead of searching backward for the last common
	// transaction.
	Full bool
	// Rollback truncates the transactions that only the target backend holds, and saves them
	// next to its storage, which must be a [Truncater]. Without Rollback, the resync of such
	// a backend fails with a [*DivergedError]. If truncation is not enough, for example
	// because the target was packed further than the other backends, its entire log is saved
	// in the same way and copied again.
	Rollback bool
	// NoWait makes the resync fail with a [*BusyError] instead of waiting for a pack.
	NoWait bool
}

// Recover resyncs a backend: it opens the backend, compares its log, copies the missing
// transactions and adds it to the in-sync set. It returns when the resync is complete, or
// immediately if the backend is already in sync. If ctx is done, the resync stops, and the
// next resync resumes from that point.
//
// A disabled backend is re-enabled as soon as it responds. Recover also clears the warning
// that the backend was found with an older state and overwritten.
//
// Recover returns a [*DivergedError] if the backend's log has diverged, an [*InvalidError]
// for an unknown name, or an error from a backend.
func (m *Mirror) Recover(ctx context.Context, name string) error {
	return m.RecoverWith(ctx, name, RecoverOptions{})
}

// RecoverWith is like [Mirror.Recover], but takes options.
func (m *Mirror) RecoverWith(ctx context.Context, name string, opts RecoverOptions) error {
	m.ClearWarning(warningOverwritten, name)
	return m.ask(ctx, recoverRequest{op: "recover", opts: opts}, name)
}

// ask has the supervisor of a backend carry out a request.
func (m *Mirror) ask(ctx context.Context, r recoverRequest, name string) error {
	b := m.backendNamed(name)
	if b == nil {
		return &InvalidError{Op: r.op, Reason: fmt.Sprintf("unknown backend %q", name)}
	}
	snap := b.snapshot()
	r.disabled = snap.disabled
	if next := snap.successor; next != nil && !r.promote { // what is to be in sync is its new storage
		if !snap.mayServe() {
			if err := next.makeWay(ctx, r.opts.NoWait); err != nil {
				return err
			}
		}
		return next.bringIn(ctx, r.opts)
	}
	for {
		err := b.requestRecovery(ctx, r)
		if !isA[*BusyError](err) || r.opts.NoWait {
			return err
		}
		// Not the supervisor waits, which has other things to do.
		if err := m.exclusion.awaitFree(ctx); err != nil {
			return err
		}
	}
}

// Recoveries returns the progress of all running resyncs.
func (m *Mirror) Recoveries() []RecoveryProgress {
	var all []RecoveryProgress
	for _, b := range m.Status().Backends {
		if b.Recovery != nil {
			all = append(all, *b.Recovery)
		}
	}
	return all
}

// recover runs one recovery of b, on its supervisor. A disabled backend is not recovered:
// see readmit.
func (b *backend) recover(ctx context.Context, opts RecoverOptions, as entry) (err error) {
	m := b.m
	ctx, cancel := b.startTask(ctx, func(s backendState) bool { return s.state != StateDisabled })
	if ctx == nil {
		return &InvalidError{Op: "recover", Reason: fmt.Sprintf("backend %s was disabled or removed during the operation", b.cfg.Name)}
	}
	defer cancel()
	s, err := b.ensureOpen(ctx)
	if err != nil {
		return err
	}
	shared, err := m.exclusion.share(ctx, "recover "+b.cfg.Name, sharer{what: "recovery of " + b.cfg.Name, of: b}, true)
	if err != nil {
		return err
	}
	defer m.exclusion.leave(shared)
	snap, err := b.becomeRecovering(as)
	if err != nil {
		return err
	}
	opts.Full = opts.Full || snap.needsFullComparison()
	m.exclusion.giveWay()
	r := &recovery{m: m, b: b, target: s, opts: opts, as: as}
	if err = r.run(ctx); r.confirmed() {
		err = nil
	}
	if diverged := isA[*DivergedError](err); diverged || err != nil && r.compared {
		s.told(ctx, diverged)
	}
	b.endRecovery(err)
	// What failed may be the target's connection, it may have become read-only, and a
	// diverged disk may be replaced: the next attempt opens it anew.
	if err != nil {
		b.close()
	}
	return err
}

// recovery is one run.
type recovery struct {
	m       *Mirror
	b       *backend
	target  *session
	opts    RecoverOptions
	last    TID // the end of the target's log
	told    time.Time
	sources sources
	as      entry
	writer  *logcopy.Writer // nil until the first copy

	late bool // a join took too long

	overruled bool // a forced start has given up the log that the target had
	differed  bool // the target holds other objects than the sources, and copying cannot fix that
	resynced  bool // the target's whole log was set aside

	compared bool         // what the target holds, and it has not diverged
	found    compare.Fork // by compare
	// collected is set if the target has removed garbage that the source still has.
	collected bool
	empty     bool // the target had nothing
	uneven    bool // it has another number of objects than a source
	aligned   bool // it holds the same objects, see align, but for garbage if unpacked
	unpacked  bool
}

// run goes through the steps, again where the sources have changed: it ends, as each
// time a source was lost. It starts over once more if a full resync turns out to be needed.
func (r *recovery) run(ctx context.Context) error {
	for {
		err := r.runFrom(ctx)
		r.m.throttle.stops(r.b.cfg.Name)
		switch {
		case errors.Is(err, errPackedApart):
			r.m.cfg.Logger.Warn("resyncing from a backend that was packed at a different time", "backend", r.b.cfg.Name, "tid", r.last)
		case isA[*DifferenceError](err) && r.mayResync() && !r.differed && !r.resynced:
			r.m.cfg.Logger.Warn("backend needs a full resync", "backend", r.b.cfg.Name, "err", err)
			r.differed = true
		default:
			return err
		}
		r.sources.chosen, r.uneven, r.aligned, r.unpacked = nil, false, false, false
	}
}

// confirmed reports whether the target is in sync already. If the reply to an earlier join was
// lost, the membership record may name it, and then resolving that doubt confirms it (M4).
func (r *recovery) confirmed() bool {
	return r.as.place == nil && r.b.snapshot().state == StateInSync
}

// runFrom goes through the steps with sources that were packed alike.
func (r *recovery) runFrom(ctx context.Context) error {
	if err := r.findSources(ctx); err != nil {
		return err
	}
	if err := r.compare(ctx); err != nil {
		return err
	}
	for {
		if err := r.findSources(ctx); err != nil {
			return err
		}
		committed := r.m.committed.Load()
		through := r.m.view.Load().last
		left := r.count(ctx, through)
		if r.late {
			left = -1 // also the last few are too many: commits are to wait for them, too
		}
		r.m.throttle.copies(r.b.cfg.Name, left, committed)
		if err := r.announce(ctx, through); err != nil {
			return err
		}
		n, err := r.copyThrough(ctx, through, r.m.tuned().Timeouts.Vote)
		if err != nil {
			return err
		}
		if n <= limits.JoinLag && r.mustAlign() {
			r.m.throttle.stops(r.b.cfg.Name) // commits do not wait for a pack
			if err := r.align(ctx); err != nil {
				return err
			}
			continue
		}
		if n <= limits.JoinLag {
			joined, err := r.join(ctx)
			if joined || err != nil {
				return err
			}
		}
	}
}

// compare finds where to go on, and refuses a target that holds what the mirror
// does not.
func (r *recovery) compare(ctx context.Context) error {
	c, err := r.lastCommon(ctx)
	if err == nil && c.Extra > 0 {
		// What the target has more may be a commit that is not acknowledged yet, or
		// whose outcome is open: that is settled before the target is judged.
		if err = r.m.settleOpen(ctx); err == nil {
			c, err = r.lastCommon(ctx)
		}
	}
	if err != nil {
		return err
	}
	if r.confirmed() { // it takes commits now, which must not be rolled back
		return fmt.Errorf("backend %s is in sync", r.b.cfg.Name)
	}
	found := c
	if c, err = r.rollback(ctx, c); err != nil {
		return err
	}
	r.warnIfRewound(found)
	r.last, r.found, r.empty, r.compared, r.collected = c.Last, c, c.Empty, true, false
	return nil
}

func (r *recovery) lastCommon(ctx context.Context) (compare.Fork, error) {
	source, err := r.source()
	if err != nil {
		return compare.Fork{}, err
	}
	last, known := r.m.view.Load().last, r.b.knownLast()
	var c compare.Fork
	if known == 0 { // another program may have written to it; only a shared prefix is known to be ours
		c, err = compare.LastCommon(ctx, r.target.timely, source.timely, last, r.opts.Full)
		known = c.Shared
	}
	if err == nil {
		c, err = compare.LastCommonKnown(ctx, r.target.timely, source.timely, last, known, r.opts.Full)
	}
	if err == nil {
		return c, nil
	}
	r.doubtSource(ctx, source)
	if isA[*compare.TargetError](err) {
		return c, &BackendError{Backend: r.b.cfg.Name, Op: "compare", Err: err}
	}
	return c, fmt.Errorf("compare with %s: %w", source.b.cfg.Name, err)
}

// settleOpen waits for a commit under way, and settles what is in doubt.
func (m *Mirror) settleOpen(ctx context.Context) error {
	if err := m.pipeline.lock(ctx); err != nil {
		return err
	}
	defer m.pipeline.unlock()
	if m.doubts.unresolved == nil {
		return nil
	}
	return m.doubts.resolve(ctx)
}

// countFor bounds the time spent on finding out how much there is to do.
const countFor = time.Second

// count finds out how much is to be copied, as far as that is quick, and returns how
// many transactions; -1 if it was not.
func (r *recovery) count(ctx context.Context, through TID) (transactions int64) {
	source, err := r.source()
	if err != nil {
		return -1
	}
	size, complete := source.measure(ctx, r.last+1, through)
	transactions, bytes := size.transactions, size.bytes
	if !complete {
		transactions, bytes = -1, -1
	} else if size.unsized {
		bytes = -1
	}
	r.progress(true, func(p *RecoveryProgress) {
		p.Phase, p.Target = PhaseCopy, through
		p.TransactionsToDo, p.BytesToDo = transactions, bytes
	})
	return transactions
}

// logSize is the size of a part of a log.
type logSize struct {
	transactions, bytes int64
	unsized             bool // bytes is too low, because a ZEO server reports no sizes
}

// measure returns the size of a part of the log, as far as it can be read within countFor.
func (s *session) measure(ctx context.Context, from, through TID) (size logSize, complete bool) {
	ctx, cancel := context.WithTimeout(ctx, countFor)
	defer cancel()
	for txn, err := range s.timely.Iterate(ctx, from, through) {
		if err != nil || ctx.Err() != nil {
			return size, false
		}
		size.transactions++
		size.bytes += txn.Size
		size.unsized = size.unsized || txn.Size <= 0
	}
	return size, true
}
