package raidstorage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/base/progress"
	"github.com/zeoraid/raidstorage/internal/mirror/compare"
	"github.com/zeoraid/raidstorage/internal/mirror/guard"
	"github.com/zeoraid/raidstorage/internal/mirror/limits"
	"github.com/zeoraid/raidstorage/internal/mirror/logcopy"
)

// A recovery (resync) brings one backend, the target, up to date while commits continue (rules
// V1-V8 and F1):
//
//	compare  Find the last transaction that the target shares with the in-sync backends, by
//	         content. Roll back what follows it, or reject the target (recovery_align.go).
//	         After a restore, replace the blobs that differ (recovery_blobs.go).
//	copy     Append the missing transactions verbatim, each on condition that the target still
//	         ends at its predecessor. Repeat as the log grows (recovery_copy.go). Between
//	         files, most of them are first copied as bytes (recovery_bytes.go). A source
//	         without sums confirms those after the join (recovery_confirm.go).
//	align    If the target was packed differently, pack it to match, or reject it
//	         (recovery_align.go).
//	join     Holding the commit slot, copy the last few transactions unless that takes too
//	         long, compare the tails by content, update the membership record, and serve.
//
// Invariants: only acknowledged transactions are copied, and the record is written before anything
// relies on the target.
//
// Crash points: during the copy, the target holds a prefix of the log, and the next recovery
// resumes from there. Once the record is written, the target holds every acknowledged transaction.

// RecoverOptions configures the resync of a backend by [Mirror.RecoverWith].
type RecoverOptions struct {
	// Full compares the entire history, instead of searching backward for the last common
	// transaction.
	Full bool
	// Rollback truncates the transactions that only the target backend holds, and saves them
	// next to its storage, which must be a [storage.Truncater]. Without Rollback, the resync of such
	// a backend fails with a [*DivergedError]. If truncation is not enough, for example
	// because the target was packed further than the other backends, its entire log is saved
	// in the same way and copied again.
	Rollback bool
	// NoWait makes the resync fail with a [*BusyError] instead of interrupting a pack or waiting
	// for it.
	NoWait bool
}

// Recover resyncs a backend: it opens the backend, compares its log, copies the missing
// transactions and adds it to the in-sync set. It returns when the resync is complete, or
// immediately if the backend is already in sync. If ctx is done, the resync stops, and the
// next resync resumes from that point.
//
// A disabled backend is re-enabled as soon as it responds. Recover also clears the warning
// that the backend was found with an older state and overwritten. Unlike an automatic resync, it
// fills a file backend that has a restore beside it, or whose disk is no longer mounted.
//
// Recover returns a [*DivergedError] if the backend's log has diverged, an [*InvalidError]
// for an unknown name, or an error from a backend.
func (m *Mirror) Recover(ctx context.Context, name string) error {
	return m.RecoverWith(ctx, name, RecoverOptions{})
}

// RecoverWith is like [Mirror.Recover], but takes options.
func (m *Mirror) RecoverWith(ctx context.Context, name string, opts RecoverOptions) error {
	acknowledged := m.acknowledgeOverwritten(ctx, name)
	return cmp.Or(m.requestRecovery(ctx, recoverRequest{op: "recover", opts: opts}, name), acknowledged)
}

// requestRecovery has the named backend's supervisor carry out r, and waits for the result.
func (m *Mirror) requestRecovery(ctx context.Context, r recoverRequest, name string) error {
	b := m.backendNamed(name)
	if b == nil {
		return &InvalidError{Op: r.op, Reason: fmt.Sprintf("unknown backend %q", name)}
	}
	for {
		err := m.recoverBackend(ctx, r, b)
		if err == nil || !b.hasLeft() || r.opts.Rollback { // a rollback was meant for that storage alone
			return err
		}
		if b = m.backendNamed(name); b == nil { // otherwise it was replaced, and the request is for the name
			return err
		}
	}
}

func (m *Mirror) recoverBackend(ctx context.Context, r recoverRequest, b *backend) error {
	snap := b.snapshot()
	r.disabled, r.by = snap.disabled, r.initiator(snap.role.Actual)
	if next := snap.successor; next != nil && !r.promote { // recover the replacement storage instead
		if !snap.mayServe() {
			if err := next.replaceInPlace(ctx, r.opts.NoWait); err != nil {
				return err
			}
		}
		return next.resync(ctx, r.opts, r.by)
	}
	for {
		err := b.requestRecovery(ctx, r)
		if !errtype.Is[*BusyError](err) || r.opts.NoWait {
			return err
		}
		// Wait here, so that the supervisor stays free for other work.
		if err := m.exclusion.AwaitRecovery(ctx, b.cfg.Name, b.snapshot().role.Actual == RoleFull); err != nil {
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

// recover runs one recovery of b, on its supervisor. A disabled backend must go through readmit
// first.
func (b *backend) recover(ctx context.Context, opts RecoverOptions, as joinMode, by initiator) (err error) {
	m := b.m
	ctx, cancel := b.startTask(ctx, func(s backendState) bool { return s.state != StateDisabled })
	if ctx == nil {
		return &InvalidError{Op: "recover", Reason: fmt.Sprintf("backend %s was disabled or removed during the operation", b.cfg.Name)}
	}
	defer cancel()
	s, err := b.openToFill(ctx, by)
	if err != nil {
		return err
	}
	if by == bySupervisor && !m.lacksWriteQuorum() {
		if err := s.replica.Recheck(ctx); err != nil {
			b.setCause(err)
			b.close()
			return err
		}
	}
	urgent := !opts.NoWait && (!as.promotes || as.instead != nil) // it restores lost redundancy
	release, err := m.exclusion.BeginRecovery(ctx, b.cfg.Name, urgent)
	if err != nil {
		return err
	}
	defer release()
	snap, err := b.becomeRecovering(as)
	if err != nil {
		return err
	}
	opts.Full = opts.Full || snap.needsFullComparison() || opts.Rollback && len(m.damage.tids()) > 0
	m.exclusion.Preempt()
	r := &recovery{m: m, b: b, target: s, opts: opts, as: as}
	if err = r.run(ctx); r.confirmed() {
		err = nil
	}
	if diverged := errtype.Is[*DivergedError](err); diverged || err != nil && r.compared {
		s.recordLogEnd(ctx, diverged)
	}
	b.endRecovery(err)
	// Make the next attempt reopen the storage: its connection may have failed, it may have become
	// read-only, or a diverged disk may be replaced.
	if err != nil {
		b.close()
	}
	return err
}

// recovery is the state of one recovery.
type recovery struct {
	m         *Mirror
	b         *backend
	target    *session
	opts      RecoverOptions
	last      TID // the end of the target's log
	lastEvent time.Time
	sources   sources
	as        joinMode
	writer    guard.Held[*logcopy.Writer] // none until the first copy

	reread      bool             // see confirmSuccessor
	marked      bool             // see markTarget
	unconfirmed *unconfirmedCopy // nil unless bytes without sums were copied

	late bool // an attempt to join took too long

	overruled  bool // a forced start has discarded the target's log
	differed   bool // the target holds other objects than the sources, and copying cannot fix that
	flawed     bool // see checkFlaws
	rewritten  bool // another program has rewritten the target
	unverified bool // the target may have blobs of an earlier generation
	resynced   bool // the target's whole log was set aside

	compared bool         // the target was compared and has not diverged
	found    compare.Fork // the result of that comparison
	// collected is set if the target has removed garbage that the source still has.
	collected bool
	empty     bool // the target had no transactions
	uneven    bool // the target's object count differs from a source's
	aligned   bool // align has made its objects match, except for garbage if unpacked is set
	unpacked  bool
}

// run performs the recovery. It starts over when it must switch to differently packed sources, or a source
// fails, which terminates because each switch loses a source. It starts over once more if a full resync
// turns out to be needed.
func (r *recovery) run(ctx context.Context) error {
	if r.m.ledger.unstored.Load() { // the stored record may still list the target
		if err := r.m.resolveInDoubt(ctx); err != nil {
			return err
		}
	}
	for {
		err := r.runFrom(ctx)
		r.m.throttle.Stops(r.b.cfg.Name)
		switch {
		case errors.Is(err, errSourcesPackedDifferently):
			r.m.cfg.Logger.Warn("resyncing from a backend that was packed at a different time", "backend", r.b.cfg.Name, "tid", r.last)
		case errtype.Is[*DifferenceError](err) && r.mayResync() && !r.differed && !r.resynced:
			r.m.cfg.Logger.Warn("backend needs a full resync", "backend", r.b.cfg.Name, "err", err)
			r.differed = true
		case errors.Is(err, errSourcesUnverified), r.avoidFailedSource(ctx, err):
			r.m.cfg.Logger.Warn("resyncing from another backend", "backend", r.b.cfg.Name, "err", err)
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

// runFrom performs the recovery from sources that were packed alike.
func (r *recovery) runFrom(ctx context.Context) error {
	if err := r.findSources(ctx); err != nil {
		return err
	}
	if err := r.compare(ctx); err != nil {
		return err
	}
	if err := r.copyBytes(ctx); err != nil {
		return err
	}
	if err := r.confirmSuccessor(ctx); err != nil {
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
			left = -1 // even the last few took too long, so throttle commits for them too
		}
		r.m.throttle.Copies(r.b.cfg.Name, left, committed)
		if err := r.announce(ctx, through); err != nil {
			return err
		}
		n, err := r.copyDetached(ctx, through)
		if err != nil {
			return err
		}
		if n <= limits.JoinLag && r.mustAlign() {
			r.m.throttle.Stops(r.b.cfg.Name) // commits must not wait for a pack
			if err := r.align(ctx); err != nil {
				return err
			}
			continue
		}
		if n == 0 {
			if err := r.probeTarget(ctx); err != nil {
				return err
			}
		}
		if n <= limits.JoinLag {
			joined, err := r.join(ctx)
			if joined && err == nil {
				r.m.logLostCapabilities()
			}
			if joined || err != nil {
				return err
			}
		}
	}
}

// compare finds the position from which to copy. It rolls back or rejects a target that has extra
// transactions.
func (r *recovery) compare(ctx context.Context) error {
	r.rewritten = false
	if err := r.rebuild(ctx); err != nil {
		return err
	}
	if err := r.matchBlobsFirst(ctx); err != nil {
		return err
	}
	survey := compare.Survey[*session]{Env: r.m.env()}
	defer survey.Close()
	if r.opts.Full {
		survey.Begin(ctx, []*session{r.target})
	}
	c, err := r.lastCommon(ctx, r.opts.Full)
	if err == nil && c.Extra > 0 {
		// The extra transactions may be in flight or in doubt. Settle them before judging the
		// target.
		if err = r.m.resolveInDoubt(ctx); err == nil {
			c, err = r.lastCommon(ctx, r.opts.Full)
		}
	}
	if err == nil {
		err = r.checkFlaws(ctx, c, &survey)
	}
	if err == nil {
		err = r.checkRewritten(ctx, c)
	}
	if err != nil {
		return err
	}
	if r.confirmed() { // it takes part in commits now, which must not be rolled back
		return fmt.Errorf("backend %s is in sync", r.b.cfg.Name)
	}
	found := c
	if c, err = r.rollback(ctx, c); err != nil {
		return err
	}
	if err := r.warnIfRewound(ctx, found); err != nil {
		return err
	}
	if err := r.matchBlobs(ctx, c); err != nil {
		return err
	}
	if r.rewritten {
		r.target.trust(ctx)
	}
	if c.Empty {
		r.b.forgetFaults()
	} else if r.rewritten || found.Extra > 0 {
		r.m.damage.forgetOffsets(r.b.cfg.Name)
	}
	r.last, r.found, r.empty, r.compared, r.collected = c.Last, c, c.Empty, true, false
	return nil
}

func (r *recovery) lastCommon(ctx context.Context, full bool) (compare.Fork, error) {
	source, err := r.source()
	if err != nil {
		return compare.Fork{}, err
	}
	last, known := r.m.view.Load().last, r.b.knownLast()
	var c compare.Fork
	if known == 0 { // another program may have written to it; only a shared prefix is known to be ours
		c, err = compare.LastCommon(ctx, r.target.storage, source.storage, last, full)
		known = c.Shared
	}
	if err == nil {
		c, err = compare.LastCommonKnown(ctx, r.target.storage, source.storage, last, known, full)
	}
	if err == nil {
		return c, nil
	}
	if r.needsNoComparison(ctx, err) {
		return compare.Fork{Empty: true, SourceHorizon: r.sources.known[source].horizon}, nil
	}
	r.probeSource(ctx, source, err)
	if errtype.Is[*compare.TargetError](err) {
		return c, &BackendError{Backend: r.b.cfg.Name, Op: "compare", Err: err}
	}
	if r.mustBridge(err) {
		err = fmt.Errorf("%w; to rebuild %s with the help of a backup, disable it, move its files aside, and recover it", err, r.b.cfg.Name)
	}
	return c, fmt.Errorf("compare with %s: %w", source.b.cfg.Name, err)
}

// resolveInDoubt waits for running commits and resolves any in-doubt transaction.
func (m *Mirror) resolveInDoubt(ctx context.Context) error {
	if err := m.pipeline.lock(ctx); err != nil {
		return err
	}
	defer m.pipeline.unlock()
	return m.inDoubt.resolveIfNeeded(ctx)
}

// measureTimeout limits the time spent on measuring the remaining work.
const measureTimeout = time.Second

// count measures how much is left to copy, and publishes that as progress. It returns the number of
// transactions, or -1 if counting took too long.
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

// measure returns the size of a part of the log, as far as it can be read within measureTimeout.
func (s *session) measure(ctx context.Context, from, through TID) (size logSize, complete bool) {
	ctx, cancel := context.WithTimeout(ctx, measureTimeout)
	defer cancel()
	for txn, err := range s.storage.Iterate(loadhint.HeadersOnly(ctx), from, through) {
		if err != nil || ctx.Err() != nil {
			return size, false
		}
		size.transactions++
		size.bytes += txn.Size
		size.unsized = size.unsized || txn.Size <= 0
	}
	return size, true
}

// requestRecovery sends r to the supervisor of b and waits for the result.
func (b *backend) requestRecovery(ctx context.Context, r recoverRequest) error {
	r.ctx, r.done = ctx, make(chan error, 1)
	if r.promote {
		b.interrupt(StateFollowing) // a step of replication may take long
	}
	select {
	case b.requests <- &r:
	case <-ctx.Done():
		return ctx.Err()
	case <-b.left:
		return &InvalidError{Op: r.op, Reason: fmt.Sprintf("backend %q was removed", b.cfg.Name)}
	case <-b.m.ctx.Done():
		return ErrClosed
	}
	select {
	case err := <-r.done:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// recoverRequest asks a supervisor for a recovery.
type recoverRequest struct {
	op        string
	promote   bool // make the backend full
	disabled  int  // backendState.disabled at the time of the request
	automatic bool // no operator has requested it
	by        initiator
	ctx       context.Context
	opts      RecoverOptions
	done      chan error
}

// serve carries out r, on the supervisor.
func (b *backend) serve(r *recoverRequest, f *follower) error {
	ctx, cancel := context.WithCancel(r.ctx)
	defer cancel()
	defer context.AfterFunc(b.m.ctx, cancel)()
	if !r.automatic {
		b.editChecks((*backendChecks).pardon)
	}
	if b.snapshot().state == StateSuspect {
		if err := b.settleSuspect(true); err != nil {
			return err
		}
	}
	if b.snapshot().state == StateInSync {
		if err := b.confirm(ctx); err != nil {
			return err
		}
	}
	snap := b.snapshot()
	state, role := snap.state, snap.role.Actual
	switch {
	case state == StateInSync:
		return nil
	case role == RoleAsync && !r.promote:
		return f.resume(ctx, r)
	case role == RoleSpare && !r.promote:
		return b.standBy(ctx, r)
	}
	if state == StateDisabled {
		if err := b.readmit(ctx, r); err != nil {
			return err
		}
	}
	return b.recover(ctx, r.opts, joinMode{promotes: role != RoleFull}, r.by)
}

// confirm verifies that the in-sync backend b holds the expected log. If it does not, it leaves the
// in-sync set, provided that enough others remain.
func (b *backend) confirm(ctx context.Context) error {
	m := b.m
	if err := m.pipeline.lockResolved(ctx); err != nil {
		return err
	}
	defer m.pipeline.unlock()
	snap := b.snapshot()
	s, last := snap.session, snap.view.last
	if !snap.connected() {
		return m.inDoubt.resolve(ctx)
	}
	reason, err := onWorker(ctx, m, "inspect", s, func(ctx context.Context) (string, error) {
		end, err := s.storage.LastTID(ctx)
		if err == nil && end != last {
			return fmt.Sprintf("%s ends at %v, expected %v", s.storage.Name(), end, last), nil
		}
		if err != nil {
			return "", err
		}
		return m.ledger.current().lacks(ctx, s.storage, m.ledger.current().Last)
	})
	if err == nil && reason == "" || ctx.Err() != nil {
		return ctx.Err()
	}
	if reason != "" {
		s.fault(errors.New(reason))
	}
	return m.inDoubt.resolve(ctx)
}

// readmit re-enables b at an operator's request, as soon as b can be opened. This is recorded
// before the recovery, so that a restart resumes it.
func (b *backend) readmit(ctx context.Context, r *recoverRequest) error {
	m := b.m
	if err := m.exclusion.CheckRecovery(b.cfg.Name, !r.opts.NoWait && b.snapshot().role.Actual == RoleFull); err != nil {
		return err
	}
	opening, cancel := b.startTask(ctx, func(s backendState) bool { return s.disabled == r.disabled })
	if opening == nil {
		return b.checkSuperseded(r)
	}
	defer cancel()
	if _, err := b.ensureOpen(opening, r.by); err != nil {
		return cmp.Or(b.checkSuperseded(r), err)
	}
	return b.enable(ctx, r, b.becomeEnabled)
}

// checkSuperseded returns an error if an operator has disabled or removed b since r was made.
func (b *backend) checkSuperseded(r *recoverRequest) error {
	if b.snapshot().disabled == r.disabled && !b.hasLeft() {
		return nil
	}
	return &InvalidError{Op: r.op, Reason: fmt.Sprintf("backend %s was disabled or removed during the operation", b.cfg.Name)}
}

// enable removes b from the record's disabled list, and runs transition before releasing the commit
// slot. It fails if b was disabled again since r was made.
func (b *backend) enable(ctx context.Context, r *recoverRequest, transition func()) error {
	m := b.m
	if err := m.pipeline.lockResolved(ctx); err != nil {
		return err
	}
	defer m.pipeline.unlock()
	if err := b.checkSuperseded(r); err != nil {
		return err
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	next := m.ledger.current().next(m.now(), b.cfg.Name+" re-enabled")
	next.Disabled = withoutNames(next.Disabled, b.cfg.Name)
	if err := m.ledger.set(context.WithoutCancel(ctx), next); err != nil {
		return err
	}
	transition()
	return nil
}

// RecoveryPhase is a phase of a resync.
type RecoveryPhase string

// The phases of a resync, in order.
const (
	PhaseCompare RecoveryPhase = "compare"
	PhaseCopy    RecoveryPhase = "copy"
	PhaseAlign   RecoveryPhase = "align"
	PhaseJoin    RecoveryPhase = "join"
)

// RecoveryProgress describes the progress of a resync.
type RecoveryProgress struct {
	Backend string        `json:"backend"`
	Phase   RecoveryPhase `json:"phase"`
	Started time.Time     `json:"started"`
	TID     TID           `json:"tid"`    // the last transaction copied
	Target  TID           `json:"target"` // the last transaction to copy, as currently known
	// Transactions and Bytes count the work done. TransactionsToDo and BytesToDo count the
	// remaining work, and are -1 until it is known.
	Transactions     int64 `json:"transactions"`
	Bytes            int64 `json:"bytes"`
	TransactionsToDo int64 `json:"transactions_to_do"`
	BytesToDo        int64 `json:"bytes_to_do"`
	// Rate is the copy rate in bytes per second, and Left is the estimated remaining time.
	// They are 0 while unknown.
	Rate float64       `json:"rate"`
	Left time.Duration `json:"left_ns"`
}

// String describes the progress in one line.
func (p *RecoveryProgress) String() string {
	s := fmt.Sprintf("%s: %d transactions, %d bytes copied up to %v", p.Phase, p.Transactions, p.Bytes, p.TID)
	if p.TransactionsToDo >= 0 {
		s += fmt.Sprintf(", %d remaining", p.TransactionsToDo)
	} else if p.BytesToDo > 0 {
		s += fmt.Sprintf(", %d bytes remaining", p.BytesToDo)
	}
	if p.Left > 0 {
		s += fmt.Sprintf(", %v left", p.Left.Round(time.Second))
	}
	return s
}

// progressInterval is the minimum time between two progress events.
const progressInterval = 100 * time.Millisecond

// progress updates the recovery's status and emits an event. Unless always is set, events are
// rate-limited.
func (r *recovery) progress(always bool, update func(*RecoveryProgress)) {
	now := r.m.now()
	r.b.updateProgress(now, func(p *RecoveryProgress) bool {
		update(p)
		if seconds := now.Sub(p.Started).Seconds(); seconds > 0 {
			p.Rate = float64(p.Bytes) / seconds
			if p.Transactions > 0 && p.TransactionsToDo > 0 {
				p.Left = progress.Left(now.Sub(p.Started), float64(p.Transactions)/float64(p.Transactions+p.TransactionsToDo))
			} else if p.Bytes > 0 && p.BytesToDo > 0 {
				p.Left = progress.Left(now.Sub(p.Started), float64(p.Bytes)/float64(p.Bytes+p.BytesToDo))
			}
		}
		if !always && now.Sub(r.lastEvent) < progressInterval {
			return false
		}
		r.lastEvent = now
		return true
	})
}

// probeTarget votes on an empty transaction. If there was nothing to copy, the join would otherwise be the first to write
// to the target, and would hold up commits while that hangs.
func (r *recovery) probeTarget(ctx context.Context) error {
	_, err := writeOnWorker(ctx, r.m, "lock", r.target, func(ctx context.Context, target guard.Direct) (none struct{}, _ error) {
		txn, err := target.Storage().Begin(ctx, Meta{})
		if err != nil {
			return none, err
		}
		if _, err := txn.Vote(ctx); err != nil {
			return none, err
		}
		return none, txn.Abort(context.WithoutCancel(ctx))
	})
	return err
}

// join adds the target to the in-sync set. It holds the commit slot, so no commit is running.
// joined is false if the target must catch up or be aligned first.
func (r *recovery) join(ctx context.Context) (joined bool, err error) {
	m := r.m
	r.inheritSums(ctx)
	defer r.inheritSums(ctx) // for the last copy, once the slot is free
	if err := m.checkStoreWritable(ctx); err != nil {
		return false, err
	}
	if err := m.pipeline.lockResolved(ctx); err != nil {
		return false, err
	}
	free := sync.OnceFunc(m.pipeline.unlock)
	defer free()
	last := m.view.Load().last
	source, err := r.source()
	if err != nil {
		return false, err
	}
	left, err := onWorker(ctx, m, "count", source, func(ctx context.Context) (left int, err error) {
		for _, err := range source.storage.Iterate(loadhint.HeadersOnly(ctx), r.last+1, last) {
			if left++; err != nil || left > limits.JoinLag {
				return left, err
			}
		}
		return left, nil
	})
	if err != nil || left > limits.JoinLag {
		return false, err
	}
	r.progress(true, func(p *RecoveryProgress) { p.Phase, p.Target = PhaseJoin, last })
	if err := r.announceHeld(ctx, last); err != nil {
		return false, err
	}
	if inTime, err := r.copyLast(ctx, last, free); err != nil || !inTime {
		return false, err
	}
	if !r.aligned && !r.empty {
		same, err := r.sameCount(ctx)
		if err != nil || !same {
			r.uneven = true
			return false, err
		}
	}
	if err := r.sameEnd(ctx, source, last); err != nil {
		return false, err
	}
	if r.unconfirmed != nil { // first, so that the mirror is not optimal in between
		m.confirmations.add(r.unconfirmed)
	}
	if err := r.enter(context.WithoutCancel(ctx), last); err != nil {
		return true, err
	}
	signal(m.joined)
	m.verifier.ReplicaJoined()
	m.damage.recheckPlaces()
	return true, nil
}

// minJoinCopyTime is the least time allowed for the final copy, however short MaxDelay is. It must
// suffice for an fsync.
const minJoinCopyTime = time.Second

// copyLast copies the log through last. If that blocks commits for too long, as a large blob can,
// it calls free to release the commit slot, completes the copy and returns false.
func (r *recovery) copyLast(ctx context.Context, last TID, free func()) (inTime bool, err error) {
	timer := time.AfterFunc(max(r.m.cfg.CatchUp.MaxDelay, minJoinCopyTime), free)
	_, err = writeOnWorker(ctx, r.m, "join", r.target, func(ctx context.Context, target guard.Direct) (int, error) {
		return r.copyThrough(ctx, target, last, r.m.tunables().Timeouts.Vote)
	})
	inTime = timer.Stop()
	r.late = r.late || !inTime
	return inTime, err
}

// sameEnd verifies, under the target's commit lock, that its last transaction equals the source's
// (rule V8).
func (r *recovery) sameEnd(ctx context.Context, source *session, last TID) error {
	copied := last > r.found.Last
	want, err := onWorker(ctx, r.m, "compare", source, func(ctx context.Context) (*compare.Digest, error) {
		d, _, err := compare.DigestAt(ctx, source.storage, last)
		if copied && r.mustBridge(err) { // the target has the only readable version
			return nil, nil
		}
		return &d, err
	})
	if err != nil {
		return err
	}
	tails, _ := r.m.lockAll(ctx, []*session{r.target})
	if len(tails) == 0 {
		return fmt.Errorf("resync target is not responding")
	}
	defer r.m.abortAll(ctx, []voter{tails[0].voter})
	if last <= max(r.found.TargetHorizon, r.found.SourceHorizon, r.m.ledger.current().PackHorizon) {
		want = nil // a pack may have removed records; it was compared earlier
	}
	if differs := want != nil && tails[0].digest != *want; differs || tails[0].last != last {
		return fmt.Errorf("resync target ends at %v, but the other backends end at %v", tails[0].last, last)
	}
	r.m.oids.Raise(tails[0].oid) // rule C9
	return nil
}

// joinMode describes how a target joins. The zero value is for a full backend that returns.
type joinMode struct {
	promotes bool     // the target becomes a full backend
	instead  *backend // the failed backend that becomes a spare in exchange, or nil
	// place, if not nil, replaces the normal way of joining. A successor uses it.
	place func(ctx context.Context, last TID) error
}

// arrival describes a target that has become equal to the in-sync backends.
type arrival struct {
	target    *session
	last      TID  // the end of its log
	horizon   TID  // its last packed transaction
	unpacked  bool // it may hold garbage that a pack has removed elsewhere
	collected bool // it has removed garbage that the others still have
	doubts
}

// doubts is what a recovery has left unproven about the data of its target.
type doubts struct {
	unverified bool // it may have blobs of an earlier generation
	marked     bool // it has received bytes without sums; see markTarget
	reread     bool // a second read has confirmed those; see confirmSuccessor
}

// fillHistory is what one attempt to fill a successor passes on to the next.
type fillHistory struct {
	compared bool // the full comparison is complete
	doubts   doubts
}

// fillSuccessor recovers target, which is no member of the mirror yet, and calls place with the commit slot held.
func (b *backend) fillSuccessor(ctx context.Context, target *session, opts RecoverOptions, earlier *fillHistory, place func(context.Context, arrival) error) error {
	opts.Full = opts.Full || !earlier.compared
	r := &recovery{m: b.m, b: b, target: target, opts: opts, unverified: earlier.doubts.unverified, marked: earlier.doubts.marked}
	r.as.place = func(ctx context.Context, last TID) error {
		return place(ctx, arrival{target: target, last: last, horizon: r.found.TargetHorizon, unpacked: r.staysUnpacked(), collected: r.collected,
			doubts: doubts{r.unverified, r.marked, r.reread}})
	}
	err := r.run(ctx)
	if err != nil {
		// Unless it still lacks blobs, do not compare it again: only this process writes to it.
		earlier.compared = earlier.compared || r.last != 0 && len(r.found.LostBlobs) == 0
		earlier.doubts = doubts{unverified: r.unverified, marked: r.marked}
	}
	return err
}

// roles returns the roles that change when the target joins.
func (r *recovery) roles() map[*backend]MemberRole {
	if !r.as.promotes {
		return nil
	}
	roles := map[*backend]MemberRole{r.b: {Configured: r.b.snapshot().role.Configured, Actual: RoleFull}}
	if o := r.as.instead; o != nil {
		roles[o] = MemberRole{Configured: o.snapshot().role.Configured, Actual: RoleSpare}
	}
	return roles
}

// enter adds the target to the membership record, and then starts to serve from it.
func (r *recovery) enter(ctx context.Context, last TID) error {
	if r.as.place != nil {
		return r.as.place(ctx, last)
	}
	m, name := r.m, r.b.cfg.Name
	if !r.opts.Full && slices.Contains(m.ledger.current().Damaged, name) {
		return fmt.Errorf("verification found damage during the resync: a full comparison is required")
	}
	next := m.ledger.current().next(m.now(), name+" recovered")
	next.Disabled = withoutNames(next.Disabled, name)
	next.Unpacked = withoutNames(next.Unpacked, name)
	if r.staysUnpacked() {
		next.Unpacked = append(next.Unpacked, name)
	}
	next.Damaged = withoutNames(next.Damaged, name)
	next.New = withoutNames(next.New, name)
	next.PackHorizon = max(next.PackHorizon, r.found.TargetHorizon)
	r.b.keepBlobPlace(&next)
	if !slices.Contains(next.InSync, name) {
		next.InSync = append(next.InSync, name)
	}
	if r.collected {
		next.recordExternalPack(r.found.TargetHorizon)
	}
	if err := r.stillNeeded(); err != nil {
		return err
	}
	if role := r.b.snapshot().role.Actual; !r.as.promotes && role != RoleFull { // it has been demoted meanwhile
		return fmt.Errorf("%s is now %v: %w", name, role, context.Canceled)
	}
	roles := r.roles()
	if o := r.as.instead; o != nil {
		next.Reason = fmt.Sprintf("%s replaces %s", name, o.cfg.Name)
	}
	next.Roles = rolesOf(m.backends, roles)
	if state := r.b.snapshot().state; state != StateRecovering {
		return fmt.Errorf("the backend is %v", state) // an operator disabled it meanwhile
	}
	if r.target.dead.Load() {
		return fmt.Errorf("backend failed during the operation") // while releasing its commit lock
	}
	write := m.ledger.set
	if len(roles) > 0 {
		write = m.ledger.change
	}
	if err := write(ctx, next); err != nil {
		return err
	}
	r.b.becomeInSync(r.target, last, roles)
	return nil
}
