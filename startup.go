package raidstorage

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/base/pausetimer"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/mirror/allocate"
	"github.com/zeoraid/raidstorage/internal/mirror/roster"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/sumkeeper"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
)

// Startup decides which log the mirror serves (rules S1-S4), holding the commit slot throughout:
//
//  1. Load the membership record, its checkpoint and the high-water marks.
//  2. Open the full backends concurrently.
//  3. Without a record, compare the backends and create the first record (bootstrap). Otherwise
//     validate the in-sync backends (landmark.go) and select the authoritative log
//     (startup_select.go), unless an operator has chosen it (startup_force.go).
//  4. Store the next record, which fences off updates from a predecessor (rule F3).
//  5. Make the tails equal (resolve.go), and serve.
//
// Invariant: nothing is served until the record is stored and the in-sync backends are equal. If no
// log can be chosen safely, startup returns a *StartError and changes no backend. With a full
// state directory, loads are served before the record is stored; see fullStart.
//
// Crash points: before step 4, no backend and no in-sync set has changed. After it, the crash
// points of resolve apply. Either way, the next startup begins again at step 1.

// errNotOpened is the cause of a backend that has not been examined yet.
var errNotOpened = errors.New("not opened yet")

// startup groups the steps of one startup.
type startup struct {
	forced      bool // Config.Force applies
	m           *Mirror
	decided     bool // Force comes from a decision; see opening.Start
	origin      opening.Origin
	coverage    map[*session]sumkeeper.Coverage // of the open backends
	rewritten   map[*session]bool               // see rewritten.go
	withoutSums map[*session]bool               // the others that were opened without sums; true if their blobs had none either
	waitLog     *slog.Logger                    // for the reason of a wait, which a program without a logger must see too
	summed      bool                            // an open backend keeps sums
}

// run performs the startup. Only the sessions' goroutines run concurrently with it.
func (st *startup) run(ctx context.Context) error {
	m := st.m
	if err := m.pipeline.lock(ctx); err != nil {
		return err
	}
	defer m.pipeline.unlock()
	record, err := st.loadRecord(ctx)
	if err != nil {
		return err
	}
	m.tune(m.tunables())
	st.allowFullStart(record)
	from, err := st.loadMarks(ctx)
	if err != nil {
		return fmt.Errorf("membership record: %w", err)
	}
	st.allocateAbove(from)
	left := st.open(ctx, func() []*backend { return st.awaited(st.floor(record.Backends.InSync())) })
	if record.Epoch == 0 {
		err = st.bootstrap(st.reading(ctx))
	} else {
		err = st.restart(st.reading(ctx))
	}
	if errtype.Is[*UnavailableError](err) && slices.ContainsFunc(left, (*backend).namedInSync) {
		// The backends that opened are incomplete, so the slow ones are needed after all.
		st.open(ctx, func() []*backend { return st.awaited(m.membership().Backends.CountInSync()) })
		err = st.restart(st.reading(ctx))
	}
	if err == nil {
		err = st.endFullStart(ctx)
	}
	if err != nil {
		return err
	}
	for _, snap := range m.snapshots() {
		if snap.session != nil {
			snap.session.replica.RememberFingerprints(false)
		}
	}
	st.trustServing(ctx, st.forced || record.Epoch == 0 && len(m.cfg.Force) > 0)
	m.setInitialStates()
	m.started, m.pipeline.startedAt = true, m.view.Load().last
	st.rememberRestore()
	m.oids.Prepare()
	m.ledger.initCheckpoint()
	return nil
}

// loadRecord makes the stored record the current one, under the names of the configuration, and gives the
// backends their recorded roles.
func (st *startup) loadRecord(ctx context.Context) (*membership, error) {
	m := st.m
	stored, err := m.ledger.load(ctx)
	if err != nil {
		return nil, err
	}
	if stored, err = m.ledger.loadCheckpoint(ctx, stored); err != nil {
		return nil, err
	}
	m.ledger.inheritGeneration(ctx, &stored)
	record := membershipOf(stored)
	record.recognize(membersOf(m.backends, nil))
	m.ledger.assume(record)
	isForced := st.appliesForce() // another identity then means that the files have moved
	m.assumeRoles(func(b *backend, role MemberRole) Role {
		return b.entry().ActualRole(role.Configured, b.identityChanged() && !isForced)
	})
	return record, nil
}

// allocateAbove makes the mirror allocate only ids that no predecessor has used, given the stored marks.
func (st *startup) allocateAbove(from Marks) {
	m := st.m
	m.tids.Resume(from.TID, allocate.Range(m.ledger.unusedTIDs))
	m.oids.Raise(from.OID)
}

// activate stores next, makes its in-sync backends equal and serves them.
func (st *startup) activate(ctx context.Context, next *membership) error {
	m := st.m
	if l := next.Lock; l != nil { // this is the only server, so the lock's holder is dead
		m.cfg.Logger.Warn("a pack was interrupted", "holder", l.Holder, "reason", l.Reason, "since", l.Since,
			"made_again", m.cfg.AutoRecover == AutoRecoverOn)
		next.Reason += fmt.Sprintf("; %s by %s since %s was interrupted", l.Reason, l.Holder, l.Since.Format(time.RFC3339))
		next.Lock = nil
	}
	// A backend that is no longer configured misses commits, so it must leave the in-sync set.
	floor, before := m.floor(), next.Backends.CountInSync()
	next.Backends.Reconcile(membersOf(m.backends, nil))
	if n := next.Backends.CountInSync(); n == 0 || n < floor && n < before {
		return st.refuse(ctx, &UnavailableError{InSync: n, Need: floor})
	}
	st.markMissedRewrite(next)
	st.recordSums(next)
	// Rule F3: fence off any update that the predecessor sent.
	if err := m.ledger.store(ctx, next); err != nil {
		return err
	}
	if err := m.inDoubt.resolve(ctx); err != nil {
		return st.refuse(ctx, err)
	}
	return nil
}

// excludeReplaced starts over with the backends whose Identity differs from the record. If too few remain
// in sync, an operator must confirm with Force that the database has moved, because swapped
// names or an outdated configuration look the same.
func (st *startup) excludeReplaced(ctx context.Context, next *membership) error {
	m := st.m
	var replaced []string
	for _, b := range m.backends {
		if !b.identityChanged() {
			continue
		}
		e := next.Backends.Edit(b.cfg.Name)
		if e.InSync {
			replaced = append(replaced, e.Name)
			next.Reason += fmt.Sprintf("; %s is now %s, previously %s", e.Name, b.cfg.Identity, e.Identity)
		}
		// A start cannot tell a new disk from a safety copy that has moved, and a takeover needs no operator at all.
		isDisabled := e.Disabled
		if isDisabled {
			m.cfg.Logger.Warn("disabled backend has another location, and stays disabled", "backend", e.Name,
				"location", b.cfg.Identity, "previously", e.Identity,
				"hint", "to resync it, run: "+cmdline.OnBackend("recover", e.Name, "-wait"))
		}
		e.Replace()
		e.Disabled = isDisabled
	}
	if len(replaced) == 0 {
		return nil
	}
	m.cfg.Logger.Warn("backend storages differ from the membership record", "backends", replaced, "reason", next.Reason)
	if need := st.floor(next.Backends.InSync()); next.Backends.CountInSync() < need {
		return st.refuse(ctx, &UnavailableError{InSync: next.Backends.CountInSync(), Need: need,
			Err: fmt.Errorf("storages differ from the membership record: %s", next.Reason)})
	}
	return nil
}

// identityChanged reports whether b has a different storage than the one recorded.
func (b *backend) identityChanged() bool { return b.entry().IsReplacedBy(b.cfg.Identity) }

// expecting returns the context for opening b. If b is recorded as in sync, its storage must
// already exist.
func (b *backend) expecting(ctx context.Context) context.Context {
	if e := b.entry(); !e.InSync || e.IsReplacedBy(b.cfg.Identity) {
		return ctx
	}
	return opening.WithMustExist(ctx, true)
}

func (m *Mirror) names() []string {
	names := make([]string, len(m.backends))
	for i, b := range m.backends {
		names[i] = b.cfg.Name
	}
	return names
}

// Startup opens all backends concurrently. One that reports progress may take any time. One that
// fails is retried for Timeouts.Open while startup needs it, because disks and other servers may
// come up late during a boot.
//
// After that time, startup stops waiting for backends that it can do without, such as one that is
// rebuilding its index, and leaves them to their supervisors. In-sync backends get twice as long as
// the required ones took: after an upgrade all may need a rebuild, and one that is a few seconds
// slower should not have to start over and be recovered.

// openRetryInterval is the delay between attempts to open a required backend.
const openRetryInterval = 500 * time.Millisecond

// slowOpenNotice is how long a required backend may take to open before startup logs that it waits.
const slowOpenNotice = 5 * time.Second

// slowOpenReason is the reason of a backend that startup did not wait for.
const slowOpenReason = "backend is slow to open; startup did not wait for it"

// openers tracks the attempts to open backends during startup.
type openers struct {
	m        *Mirror
	waitLog  *slog.Logger
	pending  map[*backend]bool
	failed   map[*backend]bool // backends that have failed at least once
	ended    chan opened
	canceled bool // the pending attempts have been canceled
}

// opened is the result of one attempt.
type opened struct {
	b       *backend
	session *session
	err     error
}

// open opens the full backends and those named by Force. A failure becomes the backend's reason.
// needed returns the required backends that are not open yet. open returns the backends that it
// stopped waiting for.
func (st *startup) open(parent context.Context, needed func() []*backend) (left []*backend) {
	ctx, cancel := context.WithCancel(parent)
	defer cancel()
	o := &openers{m: st.m, waitLog: st.waitLog, pending: make(map[*backend]bool), failed: make(map[*backend]bool), ended: make(chan opened)}
	o.begin(ctx)
	o.await(ctx, needed)
	cancel()
	o.canceled = true
	for b := range o.pending {
		left = append(left, b)
	}
	for len(o.pending) > 0 {
		a := <-o.ended
		o.end(a)
		if a.err != nil && parent.Err() == nil {
			st.m.cfg.Logger.Warn(slowOpenReason, "backend", a.b.cfg.Name)
		}
	}
	st.findRewritten(parent)
	return left
}

// await waits until all attempts have ended, or the remaining ones are no longer worth waiting for.
func (o *openers) await(ctx context.Context, needed func() []*backend) {
	timeout := o.m.tunables().Timeouts.Open
	long := time.NewTimer(timeout)
	defer long.Stop()
	var isLong, isSlow, reported bool
	began, enough := time.Now(), time.Duration(-1) // enough: how long the required backends took
	until := time.Now().Add(timeout)               // failed backends are retried until then
	var again <-chan time.Time
	slow := time.After(slowOpenNotice)
	for {
		away := needed()
		coming := slices.ContainsFunc(away, func(b *backend) bool { return o.pending[b] })
		switch {
		case len(away) == 0 && len(o.pending) == 0:
			return
		case len(away) == 0:
			if enough < 0 {
				enough = time.Since(began)
			}
			rest := 2*enough - time.Since(began)
			if isLong && (rest <= 0 || !o.hasInSync()) {
				return
			}
			if isLong {
				isLong = false
				long.Reset(rest)
			}
		case !coming && (areMisconfigured(ctx, away) || time.Until(until) <= 0):
			return
		}
		if again == nil && slices.ContainsFunc(away, func(b *backend) bool { return !o.pending[b] }) {
			again = time.After(openRetryInterval)
		}
		// A backend that is still opening may make those that have failed unnecessary.
		if failed := o.countFailed(away); !reported && failed > 0 && (failed == len(away) || isSlow) {
			o.waitLog.Warn("waiting for backends required for startup", "for", timeout, "err", o.m.reasons(away))
			reported = true
		}
		select {
		case a := <-o.ended:
			if a.err != nil && !o.failed[a.b] {
				until = time.Now().Add(timeout) // its retry period starts with its first failure
			}
			o.end(a)
		case <-again:
			again = nil
			o.begin(ctx)
		case <-slow:
			isSlow = true
			if len(away) > 0 && o.countFailed(away) == 0 {
				names := convertAll(away, func(b *backend) string { return b.cfg.Name })
				o.m.cfg.Logger.Info("waiting for backends to open", "backends", names)
			}
		case <-long.C:
			isLong = true
		case <-ctx.Done():
			return
		}
	}
}

// countFailed returns how many of the backends have failed to open at least once.
func (o *openers) countFailed(backends []*backend) (n int) {
	for _, b := range backends {
		if o.failed[b] {
			n++
		}
	}
	return n
}

// hasInSync reports whether a backend recorded as in sync is still being opened.
func (o *openers) hasInSync() bool {
	for b := range o.pending {
		if b.namedInSync() {
			return true
		}
	}
	return false
}

// begin starts to open the backends that are neither open nor being opened.
func (o *openers) begin(ctx context.Context) {
	m := o.m
	for _, snap := range m.snapshots() {
		b := snap.backend
		if snap.session != nil || o.pending[b] || snap.role.Actual != RoleFull && !slices.Contains(m.cfg.Force, b.cfg.Name) {
			continue
		}
		o.pending[b] = true
		expecting := b.expecting(ctx)
		go func() {
			s, err := b.open(expecting, byStartup)
			o.ended <- opened{b, s, err}
		}()
	}
}

// end records the result of an attempt.
func (o *openers) end(a opened) {
	delete(o.pending, a.b)
	if a.err == nil {
		a.session.replica.RememberFingerprints(true)
		a.b.attach(a.session, errNotOpened) // the mirror cannot close before Open returns
		return
	}
	o.failed[a.b] = true
	if o.canceled {
		a.b.setCause(errors.New(slowOpenReason))
		return
	}
	a.b.setCause(a.err)
	a.b.faults.Add(1)
}

// namedInSync reports whether b is a full backend that the record lists as in sync.
func (b *backend) namedInSync() bool {
	return b.entry().InSync && b.snapshot().role.Actual == RoleFull
}

// awaited returns the required backends that are not open yet. In a normal restart, it returns nil
// once enough in-sync backends are open.
func (st *startup) awaited(enough int) (away []*backend) {
	m := st.m
	there, forced := 0, m.membership().Epoch > 0 && st.appliesForce()
	for _, snap := range m.snapshots() {
		b := snap.backend
		needed := m.membership().Epoch == 0 && snap.role.Actual == RoleFull && !b.notForced() ||
			b.namedInSync()
		if forced {
			needed = !b.notForced()
		}
		switch {
		case !needed:
		case snap.session == nil:
			away = append(away, b)
		default:
			there++
		}
	}
	if m.membership().Epoch > 0 && !forced && there >= enough {
		return nil
	}
	return away
}

// bootstrap creates the first membership record (rule S3). All full backends must be reachable, and
// each log must be a prefix of the newest, unless Force chooses one.
func (st *startup) bootstrap(ctx context.Context) error {
	m := st.m
	st.promoteForced()
	away := slices.ContainsFunc(m.full(), func(b *backend) bool { return b.snapshot().session == nil && !b.notForced() })
	source, err := st.newest(ctx)
	if err != nil {
		return err
	}
	if away || source == nil {
		return st.refuseFirst(ctx, "all backends must be reachable at the first start: check that each disk is mounted and each server is running", nil)
	}
	if len(m.cfg.Force) > 0 {
		if err := st.checkNotBlank(ctx, candidate{s: source}); err != nil {
			return err
		}
	}
	next := membership{Mirror: newMirrorID()}.next(m.now(), "first start")
	next.Backends.Reconcile(membersOf(m.backends, nil))
	next.Backends.EditAll(func(e *roster.Entry) { e.New = false }) // they are compared here
	force := st.force()
	st.recordForce(next, force)
	equal := make([]bool, len(m.backends))
	group, groupCtx := errgroup.WithContext(ctx)
	for i, snap := range m.snapshots() {
		if snap.session != nil && snap.role.Actual == RoleFull {
			group.Go(func() (err error) {
				equal[i], err = st.equalToSource(groupCtx, snap.session, source)
				return err
			})
		}
	}
	if err := group.Wait(); errtype.Is[*DivergedError](err) {
		return st.refuseFirst(ctx, "the backends do not share one transaction log; an operator must choose one", err)
	} else if err != nil {
		return err
	}
	for i, b := range m.backends {
		next.Backends.Edit(b.cfg.Name).InSync = equal[i]
	}
	if err := st.vetFirst(ctx, next); err != nil {
		return err
	}
	if err := st.overruleReplicas(ctx, next, source); err != nil {
		return err
	}
	log := candidate{s: source}
	if log.last, err = lastOf(ctx, source); err == nil {
		next.Last = log.last // all in-sync backends are equal to the source
		err = st.recordLandmarks(ctx, next, nil, log)
	}
	if err == nil && log.last != nil {
		err = st.beginFirstGeneration(ctx, next, log)
	}
	if err == nil && (len(force) > 0 || m.cfg.Restored) && log.last != nil {
		err = st.skipLostIDs(ctx, next, log)
	}
	if err != nil {
		return err
	}
	st.recordSums(next)
	if err := m.ledger.store(ctx, next); err != nil {
		return err
	}
	if err := m.inDoubt.resolve(ctx); err != nil {
		return st.refuse(ctx, err)
	}
	if len(force) > 0 {
		st.logForce("trusted", force, "epoch", next.Epoch)
	}
	m.ledger.preseeded = next.Backends.CountInSync() > 1 && log.last != nil
	return nil
}

// notForced reports whether Force is set and does not name b.
func (b *backend) notForced() bool {
	return len(b.m.cfg.Force) > 0 && !slices.Contains(b.m.cfg.Force, b.cfg.Name)
}

// newest returns the session with the highest last tid, among the forced backends if there are any.
func (st *startup) newest(ctx context.Context) (*session, error) {
	var source *session
	var newest TID
	for _, b := range st.m.full() {
		s := b.snapshot().session
		if b.notForced() || s == nil {
			continue
		}
		last, err := s.storage.LastTID(ctx)
		if err != nil {
			return nil, &BackendError{Backend: b.cfg.Name, Op: "last tid", Err: err}
		}
		if source == nil || last > newest || (last == newest && st.hasMoreBlobs(b, source.b)) {
			source, newest = s, last
		}
	}
	return source, nil
}

// hasMoreBlobs reports whether other lacks blobs, and b does not.
func (st *startup) hasMoreBlobs(b, other *backend) bool {
	return other.lacksBlobs() && !b.lacksBlobs()
}

// equalToSource reports whether s holds the same log as source. A proper prefix is unequal but not
// an error. With Force, a diverged log is not an error either, because its recovery compares it
// again.
func (st *startup) equalToSource(ctx context.Context, s, source *session) (bool, error) {
	if s == source {
		return true, nil
	}
	end, err := source.storage.LastTID(ctx)
	if err != nil {
		return false, &BackendError{Backend: source.b.cfg.Name, Op: "last tid", Err: err}
	}
	c, err := compare.LastCommon(ctx, s.storage, source.storage, end, false)
	if err != nil {
		return false, &BackendError{Backend: s.b.cfg.Name, Op: "compare", Err: err}
	}
	apart := c.Shared == 0 && !c.Empty && c.Last != 0 // a pack has left nothing in common
	switch {
	case (c.Extra > 0 || apart) && s.b.notForced():
		return false, nil
	case c.Extra > 0:
		return false, &DivergedError{Backend: s.b.cfg.Name, Common: c.Last, First: c.First}
	case apart:
		return false, &DivergedError{Backend: s.b.cfg.Name, First: c.Last}
	}
	// If they were packed differently, a recovery must compare their objects (rule V1).
	if c.TargetHorizon != c.SourceHorizon || !st.sameSize(ctx, s, source) {
		return false, nil
	}
	return c.First == 0 && !s.b.notForced() && !st.hasMoreBlobs(source.b, s.b), nil
}

// sameSize reports whether the storages hold the same number of objects. It returns true if a count
// is unavailable.
func (st *startup) sameSize(ctx context.Context, sessions ...*session) bool {
	var counts []int64
	for _, s := range sessions {
		if n, _, err := s.storage.Size(ctx); err == nil {
			counts = append(counts, n)
		}
	}
	return len(counts) < len(sessions) || slices.Min(counts) == slices.Max(counts)
}

// A single server whose state directory is full starts without storing its record, and serves only
// loads (rule F4). It keeps the record in memory, and treats it like an update that was not
// confirmed: the epoch is raised, and the tails are compared again, before the next commit.
//
// Raising the epoch first (rules S1, F3) fences off a predecessor's updates. None can arrive here,
// because the predecessor has released the lock of the directory (rule F1). Ids are allocated only
// from stored reservations, as always (rules C2, C9).
//
// A start still needs space for a new lock file, log file or socket, to save or complete a torn transaction, and to
// update or remove a backend that a crash has left behind.

// fullStart is the state of a start that may have to do without writing.
type fullStart struct {
	allowed bool     // set only during startup
	err     error    // why a write was skipped, or nil
	inSync  []string // the stored in-sync set
	held    TID      // the last transaction that all of these are known to hold
}

// allowFullStart lets the startup skip writes that do not fit. A first or forced start decides on a
// log, and must store that decision.
func (st *startup) allowFullStart(stored *membership) {
	l := &st.m.ledger
	_, local := l.register.(*FileRegister)
	force := st.force()
	l.full = fullStart{inSync: stored.Backends.InSync(), held: l.closedAt,
		allowed: local && stored.Epoch > 0 && (len(force) == 0 || st.forceWasApplied(force))}
	if stored.Last != nil {
		l.full.held = max(l.full.held, stored.Last.TID)
	}
}

// skips reports whether the startup continues although a write failed with err.
func (f *fullStart) skips(err error) bool {
	if !f.allowed || !osfile.IsFull(err) {
		return false
	}
	f.err = err
	return true
}

// loadMarks returns the high-water marks.
func (st *startup) loadMarks(ctx context.Context) (Marks, error) {
	l := &st.m.ledger
	from, err := st.m.reserve(ctx, Marks{}, Marks{})
	if l.full.skips(err) {
		ctx, cancel := pausetimer.WithTimeout(ctx, st.m.tunables().Timeouts.Register)
		defer cancel()
		return l.register.(*FileRegister).marks(ctx)
	}
	return from, err
}

// endFullStart blocks commits if a write was skipped. It refuses the start if clients would see a
// transaction that a backend in the stored record may lack, because the next start could then roll
// it back (rule P2).
func (st *startup) endFullStart(ctx context.Context) error {
	m, l := st.m, &st.m.ledger
	l.full.allowed = false
	if l.full.err == nil {
		return nil
	}
	err := unavailable(l.full.err)
	shrunk := slices.ContainsFunc(l.full.inSync, func(name string) bool { return !m.membership().Backends.IsInSync(name) })
	if l.unstored.Load() && shrunk && m.view.Load().last > l.full.held {
		refused := st.refuse(ctx, err)
		if e, ok := errors.AsType[*StartError](refused); ok {
			e.Hint = "A backend must be removed from the in-sync set: free space on the disk of the state directory."
		}
		return refused
	}
	m.cfg.Logger.Error("state directory is full; commits are blocked until there is space", "err", l.full.err)
	l.epochLost = true
	m.inDoubt.markUnresolved(err)
	m.inDoubt.failing.swap(err)
	return nil
}
