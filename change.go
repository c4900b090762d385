package raidstorage

// A change of the configuration while the mirror runs. It is refused as a whole, or
// made as a whole, in this order:
//
//	alone    no pack, recovery or verification runs beside it (V6)
//	slot     the commit slot is held: no transaction is between vote and finish, so
//	         each one goes by one quorum and one set of backends
//	settle   what is in doubt is resolved
//	check    those in sync that stay answer under their commit locks, are equal, and
//	         are as many as the new quorums ask for (C4, M2)
//	record   one compare-and-set: who leaves or is replaced leaves the in-sync set, the
//	         new ones are members, and not in sync (S4)
//	apply    in memory, where nothing can fail: the quorums, the backends, the readers'
//	         view; then the storages of those that left are closed
//
// A healthy backend that is replaced leaves only when the new storage is in sync: see
// change_successor.go.
//
// A new backend starts as failed and comes in by an ordinary recovery, which compares it
// as a whole (Membership.New): nothing that it holds is trusted, whatever its name.
//
// Crash points. Before the record was written nothing has happened: the old
// configuration opens as ever, and with the new one those not in sync by the record are
// recovered, as at any start with an edited configuration. After it those that leave are
// not in sync: with the new configuration the rest opens; with the old one the rest opens
// too, and what had left is recovered, unless none of those in sync is what the record says
// (Backend.Identity): then it is refused. If the answer to the compare-and-set is lost the
// old configuration stays in force: the old record is written again, which also keeps the
// lost one from coming later. If that fails as well, moveEpoch makes the record fit when
// the register is back: a backend that it does not call in sync any more is recovered.

import (
	"context"
	"fmt"
	"slices"
	"time"
)

// Change is the argument of [Mirror.Change]. It holds the settings that can be changed at
// run time, with the same meanings and defaults as in [Config]. [Mirror.Settings] returns
// the current values.
type Change struct {
	// Backends lists all backends after the change, in order.
	//
	// An entry with a nil Open keeps the existing backend and sets its Bandwidth. If the
	// entry's Role equals the backend's configured role, the backend keeps its actual role;
	// otherwise it takes the new Role. An entry with an Open adds a backend, or replaces the
	// backend of the same name.
	Backends                 []Backend
	WriteQuorum, StartQuorum int
	CountStale               bool
	ReadPolicy               ReadPolicy
	// Timeouts apply to operations that start after the change.
	Timeouts Timeouts
	// InPlace names the backends whose new storage cannot be open at the same time as the
	// current storage, such as the same file with different options. The current storage is
	// closed first. A backend is also replaced in place if Identity does not distinguish the
	// two storages, or if the new storage's file turns out to be locked by the current
	// storage.
	InPlace []string
	// NoWait makes the change fail with a [*BusyError] instead of waiting for a pack, a
	// verification, another change, or the resync of a backend that remains.
	NoWait bool
}

// Settings returns the current settings, with all defaults filled in. Applying the result
// with [Mirror.Change] changes nothing.
func (m *Mirror) Settings() Change {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.settingsLocked()
}

func (m *Mirror) settingsLocked() Change {
	t := m.tuned()
	c := Change{WriteQuorum: t.WriteQuorum, StartQuorum: t.StartQuorum, CountStale: t.CountStale, ReadPolicy: t.ReadPolicy, Timeouts: t.Timeouts}
	for _, b := range m.backends {
		snap := b.snapshotLocked()
		c.Backends = append(c.Backends, Backend{Name: snap.name, Role: snap.role.Configured, Bandwidth: snap.bandwidth})
	}
	return c
}

// Plan is a dry run of [Mirror.Change]. It returns what c would change, and the error with
// which Change would currently reject c.
func (m *Mirror) Plan(c Change) (Difference, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.view.Load().closed {
		return Difference{}, ErrClosed
	}
	p, err := m.planLocked(c)
	if err != nil {
		return Difference{}, err
	}
	return p.diff, p.checkLocked()
}

// Change applies c atomically: after an error, the old configuration remains in effect. A
// change is mutually exclusive with packs, resyncs and verifications, and waits for them
// unless c.NoWait is set. The resync of a backend that c removes is canceled.
//
// A new or replaced backend counts toward the quorums only after it has been resynced,
// either automatically (see [Config.AutoRecover]) or by [Mirror.Recover]. Until then, the
// old storage of an in-sync backend stays in sync, provided that both storages can be open
// at once; see [Change.InPlace].
//
// Change returns an [*InvalidError] if c is invalid, a [*BusyError] as described for
// [Change.NoWait], and a [*ContradictionError] while commits are stopped. It returns an
// [*UnavailableError] if the membership store does not respond, or if fewer backends would
// stay in sync than the new quorums require. The quorum check does not apply to a change
// that removes no backend from the in-sync set and raises no quorum.
func (m *Mirror) Change(ctx context.Context, c Change) error {
	return m.change(ctx, c.NoWait, func(Change) (Change, error) { return c, nil })
}

// Add appends a backend to the mirror and leaves the quorums unchanged. Errors are the same
// as for [Mirror.Change].
func (m *Mirror) Add(ctx context.Context, b Backend) error {
	return m.change(ctx, false, func(c Change) (Change, error) {
		if slices.ContainsFunc(c.Backends, func(o Backend) bool { return o.Name == b.Name }) {
			return c, &InvalidError{Op: "add", Reason: fmt.Sprintf("backend %q already exists", b.Name)}
		}
		c.Backends = append(c.Backends, b)
		return c, nil
	})
}

// Remove removes a backend from the mirror and closes its storage. It leaves the quorums
// unchanged. Errors are the same as for [Mirror.Change].
func (m *Mirror) Remove(ctx context.Context, name string) error {
	return m.change(ctx, false, func(c Change) (Change, error) {
		i, err := c.find("remove", name)
		if err == nil {
			c.Backends = slices.Delete(c.Backends, i, i+1)
		}
		return c, err
	})
}

// Replace replaces the named backend with b and closes the old storage. b may have the same
// name, which is the default if b.Name is empty. If the name is the same and Identity
// distinguishes the two storages, an in-sync old storage stays in sync until b is in sync.
// See [Mirror.Change] for details and errors.
func (m *Mirror) Replace(ctx context.Context, name string, b Backend) error {
	fill(&b.Name, name)
	return m.change(ctx, false, func(c Change) (Change, error) {
		i, err := c.find("replace", name)
		if err == nil && b.Open == nil {
			err = &InvalidError{Op: "replace", Reason: fmt.Sprintf("backend %q has no Open function", b.Name)}
		}
		if err == nil {
			c.Backends[i] = b
		}
		return c, err
	})
}

// SetQuorum changes the write quorum and the start quorum. A value of 0 selects the default.
// Errors are the same as for [Mirror.Change].
func (m *Mirror) SetQuorum(ctx context.Context, write, start int) error {
	return m.change(ctx, false, func(c Change) (Change, error) {
		c.WriteQuorum, c.StartQuorum = write, start
		return c, nil
	})
}

// SetReadPolicy changes how the mirror chooses the backend for a read. Errors are the same
// as for [Mirror.Change].
func (m *Mirror) SetReadPolicy(ctx context.Context, policy ReadPolicy) error {
	return m.change(ctx, false, func(c Change) (Change, error) {
		c.ReadPolicy = policy
		return c, nil
	})
}

// find returns the index of a backend.
func (c Change) find(op, name string) (int, error) {
	i := slices.IndexFunc(c.Backends, func(b Backend) bool { return b.Name == name })
	if i < 0 {
		return 0, &InvalidError{Op: op, Reason: fmt.Sprintf("unknown backend %q", name)}
	}
	return i, nil
}

// change carries out what edit makes of the settings in force. edit is called more than
// once, with mu held.
func (m *Mirror) change(ctx context.Context, noWait bool, edit func(Change) (Change, error)) error {
	if m.view.Load().closed {
		return ErrClosed
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(m.ctx, cancel)()
	first, err := m.planEdit(edit) // an invalid change need not wait
	if err != nil {
		return err
	}
	gone, err := m.changeAlone(ctx, noWait, first, edit)
	switch {
	case m.closing():
		return ErrClosed
	case err != nil:
		m.cfg.Logger.Warn("configuration change failed", "difference", first.diff.String(), "err", err)
		return err
	}
	return m.awaitLeft(ctx, gone)
}

// planEdit plans the change that edit makes to the current settings.
func (m *Mirror) planEdit(edit func(Change) (Change, error)) (*changePlan, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	c, err := edit(m.settingsLocked())
	if err != nil {
		return nil, err
	}
	return m.planLocked(c)
}

// changeAlone makes the change when nothing runs that it excludes, and returns those
// that have left.
func (m *Mirror) changeAlone(ctx context.Context, noWait bool, first *changePlan, edit func(Change) (Change, error)) ([]*backend, error) {
	if err := m.exclusion.beginChange(ctx, noWait, first.gone); err != nil {
		return nil, err
	}
	defer m.exclusion.end()
	if err := m.pipeline.lock(ctx); err != nil {
		return nil, err
	}
	defer m.pipeline.unlock()
	p, err := m.planEdit(edit)
	stopped := m.doubts.stopped.Load()
	switch {
	case err != nil:
		return nil, err
	case p.diff.Empty():
		return nil, nil
	case stopped != nil:
		return nil, stopped
	}
	old := m.tuned()
	if err := p.decide(ctx); err != nil {
		m.tuning.Store(old)
		return nil, err
	}
	p.apply()
	return p.gone, nil
}

// decide goes as far as the record. The commit slot is held.
func (p *changePlan) decide(ctx context.Context) error {
	m := p.m
	old := m.tuned()
	need, _ := p.need(old)
	if m.doubts.unresolved != nil || !m.covers(m.view.Load()) {
		// A lower StartQuorum is the way out of too few; here it must hold already.
		if p.tuning.StartQuorum < old.StartQuorum && p.liveStaying() >= need {
			lower := *old
			lower.StartQuorum = p.tuning.StartQuorum
			m.tuning.Store(&lower)
		}
		if err := m.doubts.resolve(ctx); err != nil {
			return err
		}
	}
	m.mu.Lock()
	p.leaving(*m.ledger.current()) // it may have turned out to name others
	err := p.checkLocked()
	m.mu.Unlock()
	if err != nil {
		return err
	}
	if _, look := p.need(old); look {
		if err := m.checkStaying(ctx, p.ceases(), need); err != nil {
			if few, ok := err.(*UnavailableError); ok {
				return tooFew(p, few.InSync, few.Need, few.Err)
			}
			return err
		}
	}
	if !p.diff.members() {
		return ctx.Err()
	}
	ctx = context.WithoutCancel(ctx)
	next := p.record(*m.ledger.current(), m.now())
	return m.ledger.change(ctx, next)
}

// liveStaying counts the backends of the record that stay and can be asked.
func (p *changePlan) liveStaying() int {
	live, _ := p.m.members()
	ceases := p.ceases()
	return len(slices.DeleteFunc(live, func(s *session) bool { return slices.Contains(ceases, s.b) }))
}

// record returns the record that says what p changes.
func (p *changePlan) record(now Membership, t time.Time) Membership {
	next := now.next(t, "change: "+p.diff.String())
	gone := func(name string) bool {
		return slices.ContainsFunc(p.gone, func(b *backend) bool { return b.cfg.Name == name })
	}
	for _, list := range []*[]string{&next.Members, &next.InSync, &next.Disabled, &next.Unpacked, &next.Damaged, &next.New} {
		*list = slices.DeleteFunc(*list, gone)
	}
	next.forget(gone)
	next.fit(p.backends, p.roles)
	return next
}

// apply puts in force what the record says. The commit slot is held.
func (p *changePlan) apply() {
	m := p.m
	m.reconfigure(p)
	for _, b := range p.gone {
		m.run(b.closedAtLast(m))
	}
	for _, b := range p.fresh {
		m.run(b.supervised(m))
	}
}

// closedAtLast closes the storage of one that left if its supervisor did not see that,
// having ended with the mirror while the record was written: Close does not know it.
func (b *backend) closedAtLast(m *Mirror) func() {
	return func() {
		<-b.ended
		b.close()
	}
}

// awaitLeft waits until the storages of those that left are closed. The change is in
// force: one that hangs is told to the log.
func (m *Mirror) awaitLeft(ctx context.Context, gone []*backend) error {
	timer := time.NewTimer(2 * m.tuned().Timeouts.Open)
	defer timer.Stop()
	for _, b := range gone {
		select {
		case <-b.ended:
			continue
		case <-timer.C:
		case <-ctx.Done():
		}
		m.cfg.Logger.Warn("storage of removed backend is not closed yet", "backend", b.cfg.Name)
		return nil
	}
	return nil
}
