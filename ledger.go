package raidstorage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"

	"github.com/zeoraid/raidstorage/internal/pausetimer"
)

// ledger is the only owner of the membership record (membership.go): who wants to change it
// makes the next one, by next or amend, and has it stored by set. The commit slot guards all
// of it, but for what current returns.
type ledger struct {
	m        *Mirror
	register Register
	close    func() error
	// record is what current returns. It is replaced, never changed, with the commit slot and
	// Mirror.mu held: who holds one of them sees it stay.
	record atomic.Pointer[Membership]

	epochLost  bool // a change was not confirmed: the epoch must move (rule S1, F3)
	packHasCut bool // a pack has written its cut, and has not begun to write its end
	// seen is where logs ended when they were last compared and differed, see complete.
	seen map[*backend]TID
	// doubtful are those that may hold transactions of others, and where they end. A start that finds them says it once.
	doubtful map[*backend]TID

	mark   mark      // what a whole copy holds, see whole.go
	served *Landmark // the end of the log that a start has chosen, until it is served
	// closedAt is where the log ended when the mirror was closed in order before this start;
	// 0: it was not, or that is not known.
	closedAt TID
	// madeByHand is true after a first start with several copies of the same database. They
	// were compared by their ends only.
	madeByHand bool
	// obeyedForce is true after a start that has.
	obeyedForce bool
}

func (l *ledger) open(m *Mirror) error {
	l.m, l.register, l.close = m, m.cfg.Membership, func() error { return nil }
	l.seen, l.doubtful = make(map[*backend]TID), make(map[*backend]TID)
	l.record.Store(&Membership{})
	if m.cfg.StateDir == "" {
		return nil
	}
	r, err := OpenFileRegister(m.cfg.StateDir)
	if err == nil {
		l.register, l.close = r, r.Close
	}
	return err
}

// current returns the record, which nobody changes.
func (l *ledger) current() *Membership { return l.record.Load() }

// moveEpoch reads the record and writes it again with the next epoch, so that a
// change whose answer was lost, or that a dead predecessor sent, cannot come later.
func (l *ledger) moveEpoch(ctx context.Context, reason string) error {
	m := l.m
	record, err := l.load(ctx)
	if err != nil {
		return err
	}
	next := record.next(m.now(), reason)
	if next.Lock != nil && !l.packHasCut { // the reply to its cut, or to its end, was lost
		next.Lock, next.Unfinished = nil, nil
	}
	// If the change was one of the configuration, it has not come into force.
	for _, s := range m.snapshots() {
		if s.state == StateDisabled && !slices.Contains(next.Disabled, s.name) {
			next.Disabled = append(next.Disabled, s.name)
		}
	}
	next.fit(m.backends, nil)
	if err := l.set(ctx, next); err != nil {
		return err
	}
	m.excludeUnlisted(reason)
	return nil
}

// load reads the record, within the register's deadline.
func (l *ledger) load(ctx context.Context) (Membership, error) {
	ctx, cancel := pausetimer.WithTimeout(ctx, l.m.tuned().Timeouts.Register)
	defer cancel()
	record, err := l.register.Load(ctx)
	if err != nil {
		return Membership{}, fmt.Errorf("membership record: %w", err)
	}
	return record, nil
}

// set stores next and relies on it only when that is certain.
func (l *ledger) set(ctx context.Context, next Membership) error {
	m := l.m
	ctx, cancel := pausetimer.WithTimeout(ctx, m.tuned().Timeouts.Register)
	defer cancel()
	l.complete(&next) // what a whole copy must hold
	l.knowBlobs(&next)
	if err := l.register.CompareAndSet(ctx, next); err != nil {
		// It may have been stored, or be stored later (M4).
		l.epochLost = true
		m.doubts.note(fmt.Errorf("membership record: %w", err))
		return m.doubts.unresolved
	}
	l.epochLost = false
	clear(l.doubtful)
	maps.DeleteFunc(l.seen, func(b *backend, _ TID) bool { return slices.Contains(next.InSync, b.cfg.Name) }) // each commit moves their ends
	m.publishRecord(&next)
	return nil
}

// dropSessions drops sessions' backends from the record.
func (l *ledger) dropSessions(ctx context.Context, sessions []*session, reason string) error {
	backends := make([]*backend, len(sessions))
	for i, s := range sessions {
		backends[i] = s.b
	}
	return l.drop(ctx, backends, reason)
}

// drop drops backends from the record, then tells. The caller has made
// sure that enough stay.
func (l *ledger) drop(ctx context.Context, backends []*backend, reason string) error {
	m := l.m
	next := l.current().next(m.now(), reason)
	for _, b := range backends {
		next.InSync = withoutNames(next.InSync, b.cfg.Name)
	}
	if len(next.InSync) == 0 { // M3; the callers' counts exclude it
		return &UnavailableError{InSync: 0, Need: 1}
	}
	if err := l.set(ctx, next); err != nil {
		return err
	}
	m.exclude(backends, func(_, current string) string { return cmp.Or(current, reason) })
	return nil
}

// change writes next, or sees to it that what was before stays. The commit slot is
// held.
func (l *ledger) change(ctx context.Context, next Membership) error {
	if err := l.set(ctx, next); err != nil {
		return unavailable(errors.Join(err, l.takeBack(ctx, next)))
	}
	return nil
}

// takeBack writes the record as it was before next, which may have been stored or not.
// The commit slot has been held since, so nothing was committed, and who was in sync is.
func (l *ledger) takeBack(ctx context.Context, next Membership) error {
	m := l.m
	stored, err := l.load(ctx)
	if err != nil {
		return err
	}
	back := l.current().next(m.now(), "reverted unconfirmed update: "+next.Reason)
	if stored.Epoch != l.current().Epoch {
		if stored.Epoch != next.Epoch || stored.Reason != next.Reason || !stored.Time.Equal(next.Time) {
			return &EpochError{Want: next.Epoch, Have: stored.Epoch}
		}
		back.Epoch = next.Epoch + 1
	}
	return l.set(ctx, back)
}

// dropDamaged drops backends from the record, which says that they are damaged. The
// commit slot is held, and enough others stay.
func (l *ledger) dropDamaged(ctx context.Context, backends []*backend, reason func(name string) string) error {
	m := l.m
	next := l.current().next(m.now(), "verification found damage")
	for _, b := range backends {
		name := b.cfg.Name
		next.Reason += "; " + name + ": " + reason(name)
		next.InSync = withoutNames(next.InSync, name)
		if !slices.Contains(next.Damaged, name) {
			next.Damaged = append(next.Damaged, name)
		}
	}
	if err := l.set(ctx, next); err != nil {
		return err
	}
	for _, b := range backends {
		b.faults.Add(1)
	}
	m.exclude(backends, func(name, _ string) string { return reason(name) })
	return nil
}

// told notes how the log of a backend ends that was not recovered. If it has diverged, that
// was told, and the next start need not be refused for it; what only it has stays its own.
func (s *session) told(ctx context.Context, diverged bool) {
	m := s.m
	if s.dead.Load() {
		return
	}
	end, err := s.timely.LastTID(ctx)
	if err != nil || m.pipeline.lock(ctx) != nil {
		return
	}
	defer m.pipeline.unlock()
	name := s.b.cfg.Name
	if !diverged {
		if m.ledger.current().Told[name] < end { // else a person has to say what becomes of it
			m.ledger.seen[s.b] = end
		}
		return
	}
	if m.doubts.unresolved != nil || m.ledger.current().Told[name] >= end {
		return
	}
	next := m.ledger.current().next(m.now(), name+" has diverged")
	made(&next.Told)
	next.Told[name] = end
	_ = m.ledger.set(context.WithoutCancel(ctx), next) // resolve sees to a failure
}
