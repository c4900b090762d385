package raidstorage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/pausetimer"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/mirror/roster"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/state/statedir"
)

// The membership record lists the backends that hold every acknowledged transaction. Apart from the
// backends, it is the mirror's only persistent state. It is written before anything relies on it: a
// backend leaves the record before a commit continues without it, and enters the record before a
// read or a quorum counts on it.
//
// While the mirror is open, only the ledger updates the record:
//
//  1. Holding the commit slot, let the caller edit a copy of the current record (ledger.update).
//  2. Add what the mirror has observed since the last update (ledger.complete).
//  3. Store it by compare-and-swap on the epoch.
//  4. Once the store has confirmed it, publish it. The caller then updates the backends' states.
//
// Package roster describes what the record holds about each backend.
//
// Invariants (rules P1 and M1-M5): InSync is never empty. Every update increments Epoch, is
// conditional on the epoch under which it was decided, and states its reason. A backend enters
// InSync only through a recovery.
//
// Crash points: an update that was not confirmed may have been stored, or may still be stored later
// (rule M4). Before the next commit, resolve or the next startup bumps the epoch, which fences that
// update off.

// ledger is the only writer of the membership record. The commit slot guards all fields.
type ledger struct {
	m        *Mirror
	register Register
	close    func() error
	// latest is never modified. It is replaced with both the commit slot and Mirror.mu held, so
	// either lock keeps it stable.
	latest atomic.Pointer[membership]

	epochLost  bool // an update was not confirmed, so the epoch must be bumped (rules S1, F3)
	packHasCut bool // a pack has recorded its cut and has not started to record its end
	// seen holds where logs ended when they were last found to differ. See complete.
	seen map[*backend]TID
	// mayBeForeign holds the backends that may have foreign transactions, and where their logs end. The
	// startup that finds them reports them once.
	mayBeForeign map[*backend]TID

	checkpoint checkpoint // what a complete replica holds
	served     *Landmark  // the end of the log that startup chose, until it is served
	// closedAt is the end of the log at the preceding clean shutdown, or 0 if there was none or it
	// is unknown.
	closedAt TID
	// unusedTIDs is what that shutdown left of its reservation.
	unusedTIDs Tail
	// preseeded is set after a first start with several existing copies of the database, of which
	// only the ends were compared.
	preseeded bool
	// forceApplied is set if this startup applied Config.Force.
	forceApplied bool
	full         fullStart
	// unstored is set while the current record is newer than the stored one of the same epoch,
	// because the state directory was full at startup.
	unstored atomic.Bool
}

func (l *ledger) open(m *Mirror) error {
	l.m, l.register, l.close = m, m.cfg.Membership, func() error { return nil }
	l.seen, l.mayBeForeign = make(map[*backend]TID), make(map[*backend]TID)
	l.assume(&membership{})
	if m.cfg.StateDir == "" {
		return nil
	}
	files, err := statedir.OpenRecreating(m.cfg.StateDir, m.cfg.Logger)
	if err == nil {
		l.register, l.close = &FileRegister{m.cfg.StateDir, files}, files.Close
	}
	return err
}

// membership returns the current record, which must not be modified. It needs no lock.
func (m *Mirror) membership() *membership { return m.ledger.latest.Load() }

// entry returns what the current record holds about the backend of b's name.
func (b *backend) entry() roster.Entry { return b.m.membership().Backends.Get(b.cfg.Name) }

// assume makes record the current one, without storing it.
func (l *ledger) assume(record *membership) { l.latest.Store(record) }

// next returns the basis of an update. Only a startup, which derives its record in many steps, needs it.
func (l *ledger) next(reason string) *membership { return l.latest.Load().next(l.m.now(), reason) }

// update stores the result of edit, which gets a copy of the current record. It does so even if ctx is
// canceled. The caller holds the commit slot.
func (l *ledger) update(ctx context.Context, reason string, edit func(next *membership)) error {
	next := l.next(reason)
	edit(next)
	return l.store(context.WithoutCancel(ctx), next)
}

// updateOrRevert is like update, but tries to restore the previous record if the update is not confirmed.
// It is for changes of members and roles, which must not take effect halfway.
func (l *ledger) updateOrRevert(ctx context.Context, reason string, edit func(next *membership)) error {
	ctx = context.WithoutCancel(ctx)
	next := l.next(reason)
	edit(next)
	if err := l.store(ctx, next); err != nil {
		return unavailable(errors.Join(err, l.revert(ctx, next)))
	}
	return nil
}

// updateEntry updates the entry of b, unless b has been removed. It acquires the commit slot.
func (b *backend) updateEntry(ctx context.Context, reason string, edit func(*roster.Entry)) error {
	m := b.m
	if err := m.pipeline.lockResolved(ctx); err != nil {
		return err
	}
	defer m.pipeline.unlock()
	if b.hasLeft() || ctx.Err() != nil {
		return context.Canceled
	}
	return m.ledger.update(ctx, reason, func(next *membership) { edit(next.Backends.Edit(b.cfg.Name)) })
}

// bumpEpoch rereads the record and stores it with the next epoch. This fences off an update whose
// reply was lost, or that a dead predecessor sent.
func (l *ledger) bumpEpoch(ctx context.Context, reason string) error {
	m := l.m
	stored, err := l.load(ctx)
	if err != nil {
		return err
	}
	record := membershipOf(stored)
	if l.unstored.Load() {
		record = new(*m.membership())
		record.Epoch, reason = stored.Epoch, record.Reason
	}
	next := record.next(m.now(), reason)
	if next.Lock != nil && !l.packHasCut { // the reply to the pack's cut or end was lost
		next.Lock, next.Unfinished = nil, nil
	}
	// If the lost update was a reconfiguration, it has not taken effect.
	next.Backends.Reconcile(membersOf(m.backends, nil))
	for _, s := range m.snapshots() {
		if s.state == StateDisabled {
			next.Backends.Edit(s.name).Disabled = true
		}
	}
	if err := l.store(ctx, next); err != nil {
		return err
	}
	m.excludeUnlisted(reason)
	return nil
}

// load reads the record from the membership store, within Timeouts.Register.
func (l *ledger) load(ctx context.Context) (Membership, error) {
	ctx, cancel := pausetimer.WithTimeout(ctx, l.m.tunables().Timeouts.Register)
	defer cancel()
	record, err := l.register.Load(ctx)
	if err != nil {
		return Membership{}, fmt.Errorf("membership record: %w", err)
	}
	return record, nil
}

// reserve calls [Register.Reserve], within Timeouts.Register.
func (m *Mirror) reserve(ctx context.Context, floor, step Marks) (Marks, error) {
	ctx, cancel := pausetimer.WithTimeout(ctx, m.tunables().Timeouts.Register)
	defer cancel()
	return m.ledger.register.Reserve(ctx, floor, step)
}

// store stores next, and publishes it only if the membership store confirms the update.
func (l *ledger) store(ctx context.Context, next *membership) error {
	m := l.m
	ctx, cancel := pausetimer.WithTimeout(ctx, m.tunables().Timeouts.Register)
	defer cancel()
	l.complete(next)
	next.basis = new(next.stored())
	err := l.register.CompareAndSet(ctx, *next.basis)
	if l.full.skips(err) {
		next.Epoch--
	} else if err != nil {
		// The update may have been stored, or may still be stored later (rule M4).
		l.epochLost = true
		err = fmt.Errorf("membership record: %w", err)
		m.inDoubt.markUnresolved(err)
		return err
	}
	l.epochLost = false
	l.unstored.Store(err != nil)
	clear(l.mayBeForeign)
	maps.DeleteFunc(l.seen, func(b *backend, _ TID) bool { return next.Backends.IsInSync(b.cfg.Name) }) // commits move their ends
	m.publishMembership(next)
	return nil
}

// complete adds to next what the mirror has observed: its landmarks, the logs of the backends outside the
// in-sync set, and the surroundings of those in it. The caller holds the commit slot, or is concluding the
// oldest transaction in flight.
func (l *ledger) complete(next *membership) {
	if last := l.checkpoint.latest(); last != nil && (next.Last == nil || last.TID > next.Last.TID) {
		next.Last = last
	}
	if next.First == nil {
		next.First = l.checkpoint.oldest()
	}
	all := l.m.snapshots()
	hasBlobs := slices.ContainsFunc(all, func(s snapshot) bool { return s.blobs.Used })
	for _, s := range all {
		if e := next.Backends.Edit(s.name); e.InSync {
			s.recordBlobPlace(e, hasBlobs)
			s.recordPlacement(e)
		} else {
			l.recordLog(next, s, e)
		}
	}
	next.Backends.EditAll((*roster.Entry).Settle)
	next.Interim = next.Interim && !next.outgrewInterim()
	next.MovedAt = 0
}

// recordLog records in e the bounds of the log of s, which is not in the in-sync set of next.
func (l *ledger) recordLog(next *membership, s snapshot, e *roster.Entry) {
	seen, differs := l.seen[s.backend]
	if was := s.entry(); was.InSync && !was.IsReplacedBy(e.Identity) {
		e.Leave(roster.Departure{
			Acknowledged: l.acknowledged(next),
			Checkpoint:   (*roster.Landmark)(next.Last),
			Allocated:    l.allocated(),
			Differs:      differs,
		})
	}
	if e.Overruled != 0 && next.hasGivenUp() { // the forced start has discarded the rest
		e.Reached = min(e.Reached, next.GivenUp.After)
	}
	switch end, mayBeForeign := l.mayBeForeign[s.backend]; {
	case mayBeForeign:
		e.MarkMayBeForeign(end)
		delete(l.seen, s.backend)
	case e.Role.Actual == RoleAsync: // it keeps receiving the log
		e.Left, e.HasLeft = 0, false
	case differs: // this may be an empty mount point, whose disk can return, so the bound is never lowered
		e.RaiseLeft(seen)
	}
}

// allocated returns the last tid that may have been in flight; see voteOnce.
func (l *ledger) allocated() TID {
	m := l.m
	last, isOwn := m.tids.Last()
	switch {
	case !m.started && l.closedAt > 0:
		return l.closedAt
	case m.started && !isOwn: // no tid was allocated since startup
		return m.view.Load().last
	}
	return last
}

// acknowledged returns the last transaction that is known to have been acknowledged. Every
// backend that the current record calls in sync has held it.
func (l *ledger) acknowledged(next *membership) TID {
	tid := l.m.view.Load().last
	if last := l.m.membership().Last; last != nil {
		tid = max(tid, last.TID)
	}
	if !l.m.started && !next.hasGivenUp() { // a forced start may have discarded it
		tid = max(tid, l.closedAt)
	}
	return tid
}

// dropSessions is like drop, but takes sessions.
func (l *ledger) dropSessions(ctx context.Context, sessions []*session, reason string) error {
	backends := make([]*backend, len(sessions))
	for i, s := range sessions {
		backends[i] = s.b
	}
	return l.drop(ctx, backends, reason)
}

// drop removes backends from the in-sync set and then marks them as failed. The caller has verified
// that enough remain.
func (l *ledger) drop(ctx context.Context, backends []*backend, reason string) error {
	next := l.next(reason)
	for _, b := range backends {
		next.Backends.Edit(b.cfg.Name).InSync = false
	}
	if next.Backends.CountInSync() == 0 { // rule M3; the callers' quorum checks prevent this
		return &UnavailableError{InSync: 0, Need: 1}
	}
	if err := l.store(ctx, next); err != nil {
		return err
	}
	l.m.exclude(backends, func(_, current string) string { return cmp.Or(current, reason) })
	return nil
}

// revert restores the record that preceded next, whether or not next was stored. The commit slot
// has been held throughout, so nothing was committed and the old in-sync set is still valid.
func (l *ledger) revert(ctx context.Context, next *membership) error {
	stored, err := l.load(ctx)
	if err != nil {
		return err
	}
	back := l.next("reverted unconfirmed update: " + next.Reason)
	if stored.Epoch != l.m.membership().Epoch {
		if stored.Epoch != next.Epoch || stored.Reason != next.Reason || !stored.Time.Equal(next.Time) {
			return &EpochError{Want: next.Epoch, Have: stored.Epoch}
		}
		back.Epoch = next.Epoch + 1
	}
	return l.store(ctx, back)
}

// dropDamaged is like drop, but also marks the backends as damaged. The caller holds the commit
// slot and has verified that enough remain.
func (l *ledger) dropDamaged(ctx context.Context, backends []*backend, reason func(name string) string) error {
	m := l.m
	err := l.update(ctx, "verification found damage", func(next *membership) {
		for _, b := range backends {
			e := next.Backends.Edit(b.cfg.Name)
			e.InSync, e.Damaged = false, true
			next.Reason += "; " + e.Name + ": " + reason(e.Name)
		}
	})
	if err != nil {
		return err
	}
	for _, b := range backends {
		b.faults.Add(1)
	}
	m.exclude(backends, func(name, _ string) string { return reason(name) })
	return nil
}

// recordLogEnd records where the log of s ends after a failed recovery. A divergence is stored as
// reported, so that it does not prevent the next start. The backend keeps its extra transactions.
func (s *session) recordLogEnd(ctx context.Context, diverged bool) {
	m := s.m
	if s.dead.Load() {
		return
	}
	end, err := s.storage.LastTID(ctx)
	if err != nil || m.pipeline.lock(ctx) != nil {
		return
	}
	defer m.pipeline.unlock()
	name, isReported := s.b.cfg.Name, s.b.entry().Told >= end
	if !diverged {
		if !isReported { // otherwise an operator must decide about it
			m.ledger.seen[s.b] = end
		}
		return
	}
	if m.inDoubt.needsResolve() || isReported {
		return
	}
	markReported := func(next *membership) { next.Backends.Edit(name).Told = end }
	_ = m.ledger.update(ctx, name+" has diverged", markReported) // resolve handles a failure
}

// The checkpoint is the last acknowledged transaction by which a start can recognize a complete replica; see
// landmark.go. It is stored with each update of the record and at Close. If the membership store is a Noter,
// it is also stored periodically. No commit waits for that.

const (
	// checkpointMaxBytes and checkpointMaxRecords limit the memory held for the last transaction. A
	// larger transaction does not advance the checkpoint.
	checkpointMaxBytes   = 1 << 20
	checkpointMaxRecords = 1000
	// checkpointInterval is the minimum time between two saved checkpoints.
	checkpointInterval = 10 * time.Second
)

// checkpoint is the last acknowledged transaction that is suitable as a landmark.
type checkpoint struct {
	mu        sync.Mutex // guards the fields below
	tid       TID
	before    TID // the preceding transaction
	ops       []op
	landmark  *Landmark // computed lazily from ops
	first     *Landmark // the first transaction, if the log was empty at startup
	savedAt   time.Time
	scheduled bool
}

// advanceCheckpoint makes the acknowledged transaction t the checkpoint. It is called for each
// commit, in tid order, and does no I/O.
func (l *ledger) advanceCheckpoint(t *mirrorTxn) {
	log := &t.log
	if isTooLarge := log.file != nil || log.memory > checkpointMaxBytes || len(log.ops) > checkpointMaxRecords; isTooLarge {
		return
	}
	if hasRecords := slices.ContainsFunc(log.ops, func(o op) bool { return o.kind != opCheck }); !hasRecords {
		return
	}
	if backendsDerivedRecords := len(t.voters[0].vote.Changed) > 0 || log.undos() > 0; backendsDerivedRecords {
		return
	}
	k := &l.checkpoint
	k.mu.Lock()
	defer k.mu.Unlock()
	k.tid = t.meta.TID
	k.before = l.m.view.Load().last
	k.ops = log.ops
	k.landmark = nil
	if k.before == 0 {
		k.first = k.latestLocked()
	}
	l.scheduleCheckpointLocked()
}

// scheduleCheckpointLocked saves the checkpoint checkpointInterval after the previous save, so that
// the last commit before an idle period is saved too. The caller holds checkpoint.mu.
func (l *ledger) scheduleCheckpointLocked() {
	m := l.m
	noter, ok := l.register.(Noter)
	if !ok || l.checkpoint.scheduled {
		return
	}
	l.checkpoint.scheduled = true
	time.AfterFunc(max(0, checkpointInterval-time.Since(l.checkpoint.savedAt)), func() {
		m.run(func() { l.saveCheckpoint(m.ctx, noter, 0) }) // if the mirror has closed, Close has saved it
	})
}

// initCheckpoint makes the end of the log that startup chose the checkpoint, if that is still the
// visible tid.
func (l *ledger) initCheckpoint() {
	m := l.m
	served := l.served
	l.served = nil
	if served == nil || served.TID != m.view.Load().last {
		return
	}
	l.checkpoint.mu.Lock()
	defer l.checkpoint.mu.Unlock()
	l.checkpoint.tid, l.checkpoint.landmark = served.TID, served
	if l.m.membership().Last == nil || l.m.membership().Last.TID < served.TID {
		l.scheduleCheckpointLocked()
	}
}

// latest returns the checkpoint as a landmark, or nil if there is none yet.
func (k *checkpoint) latest() *Landmark {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.latestLocked()
}

// oldest returns the first transaction of the log if this process committed it, and otherwise nil.
func (k *checkpoint) oldest() *Landmark {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.first
}

func (k *checkpoint) latestLocked() *Landmark {
	if k.landmark != nil || k.tid == 0 {
		return k.landmark
	}
	txn := Transaction{Meta: Meta{TID: k.tid}, Records: func(yield func(Record, error) bool) {
		for _, o := range k.ops {
			if o.kind != opCheck && !yield(Record{OID: o.oid, TID: k.tid, Data: o.data}, nil) {
				return
			}
		}
	}}
	f, _ := compare.FingerprintOf(context.Background(), &txn) // reads only memory, so it cannot fail
	k.landmark = landmarkOf(k.tid, f)
	k.landmark.Before, k.ops = k.before, nil
	return k.landmark
}

// saveCheckpoint writes the checkpoint to the membership store. A failure is retried after a later
// commit.
func (l *ledger) saveCheckpoint(ctx context.Context, noter Noter, end TID) {
	m := l.m
	n := Note{Epoch: l.m.membership().Epoch, End: end}
	if end != 0 {
		n.Unused = Tail(m.tids.Unused())
	}
	if last := l.checkpoint.latest(); last != nil {
		n.Last = *last
		policy := deadline.Policy{Timeout: m.tunables().Timeouts.Register}
		err := deadline.Do(ctx, policy, func(ctx context.Context) error { return noter.Note(ctx, n) })
		if err != nil && !m.closing() {
			m.cfg.Logger.Warn("cannot checkpoint the last transaction", "tid", last.TID, "err", err)
		}
	}
	l.checkpoint.mu.Lock()
	defer l.checkpoint.mu.Unlock()
	l.checkpoint.scheduled, l.checkpoint.savedAt = false, time.Now()
	if l.checkpoint.tid > n.Last.TID {
		l.scheduleCheckpointLocked()
	}
}

// saveFinalCheckpoint saves the checkpoint during Close. The caller holds the commit slot.
func (l *ledger) saveFinalCheckpoint() {
	m := l.m
	last := l.checkpoint.latest()
	if last == nil || m.inDoubt.needsResolve() || l.epochLost || !m.started {
		return
	}
	if noter, ok := l.register.(Noter); ok {
		l.saveCheckpoint(context.Background(), noter, m.view.Load().last)
	} else if l.m.membership().Last == nil || l.m.membership().Last.TID < last.TID {
		if err := l.update(context.Background(), "the mirror was closed", func(*membership) {}); err != nil {
			m.cfg.Logger.Warn("cannot checkpoint the last transaction", "tid", last.TID, "err", err)
		}
	}
}

// loadCheckpoint returns record, updated with the checkpoint that was saved since it was written.
func (l *ledger) loadCheckpoint(ctx context.Context, record Membership) (Membership, error) {
	noter, ok := l.register.(Noter)
	if !ok {
		return record, nil
	}
	n, err := deadline.Call(ctx, deadline.Policy{Timeout: l.m.tunables().Timeouts.Register}, noter.Noted)
	if osfile.IsBadSector(err) { // as if it could not have been saved
		l.m.cfg.Logger.Warn("ignoring the unreadable checkpoint", "err", err)
		return record, nil
	}
	if err != nil {
		return record, fmt.Errorf("membership record: %w", err)
	}
	// A checkpoint of another epoch is outdated: the record has been written since, possibly by an
	// older version that does not save checkpoints.
	if n.Epoch == record.Epoch && n.Last.TID > 0 {
		record.Last, l.closedAt = &n.Last, n.End
	}
	if l.closedAt != 0 {
		l.unusedTIDs = n.Unused
	}
	return record, nil
}
