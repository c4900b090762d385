package raidstorage

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/mirror/roster"
)

// An online reconfiguration is atomic. It has these steps:
//
//	exclude  Wait until no pack, recovery or verification runs (rule V6).
//	lock     Acquire the commit slot, so that every transaction sees a single quorum and a
//	         single set of backends.
//	resolve  Resolve any in-doubt transaction.
//	check    Verify, under their commit locks, that the remaining in-sync backends respond, are
//	         equal and satisfy the new quorums (rules C4, M2).
//	record   In one compare-and-swap, remove departing and replaced backends from the in-sync
//	         set, and add the new backends as not in sync (rule S4).
//	apply    Update the quorums, backends and read view in memory, which cannot fail. Then
//	         close the storages of the departed backends.
//
// Invariants: a new backend starts as failed and joins through a recovery with a full comparison
// (Membership.New), so its contents are never trusted because of its name. A healthy backend that
// is replaced leaves only once its new storage is in sync (see successor).
//
// Crash points: before the record is written, nothing has changed, and a start with the new
// configuration is like any start with an edited one. After it, the departed backends are not in
// sync. The new configuration then starts normally. The old one also starts and recovers them,
// unless Backend.Identity shows that the in-sync storages differ from the record, in which case it
// is refused.
//
// If the reply to the compare-and-swap is lost, the old configuration stays in effect. The old
// record is written again, which also fences off the lost update. If that fails too, bumpEpoch
// reconciles the record once the store is back, and backends that it no longer lists as in sync are
// recovered.

// Change is the argument of [Mirror.Change]. It holds the settings that can be changed at
// run time, with the same meanings and defaults as in [Config]. [Mirror.Settings] returns
// the current values.
type Change struct {
	// Backends lists all backends after the change, in order.
	//
	// An entry with a nil Open keeps the existing backend and sets its Bandwidth. If the
	// entry's Role equals the backend's configured role, the backend keeps its actual role;
	// otherwise it takes the new Role. An entry with an Open adds a backend, or replaces the
	// backend of the same name. The new storage is not disabled or demoted, but keeps a promotion.
	// A storage that keeps its Identity, under a new name or listed in InPlace, keeps all three.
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
	t := m.tunables()
	c := Change{
		WriteQuorum: t.WriteQuorum,
		StartQuorum: t.StartQuorum,
		CountStale:  t.CountStale,
		ReadPolicy:  t.ReadPolicy,
		Timeouts:    t.Timeouts,
	}
	for _, b := range m.backends {
		snap := b.snapshotLocked()
		c.Backends = append(c.Backends, Backend{Name: snap.name, Role: snap.role.Configured, Bandwidth: snap.bandwidth})
	}
	return c
}

// Plan is a dry run of [Mirror.Change]. It returns what c would change, and the error with
// which Change would currently reject c.
func (m *Mirror) Plan(c Change) (Difference, error) {
	if m.view.Load().closed {
		return Difference{}, ErrClosed
	}
	p, err := m.planEdit(func(Change) (Change, error) { return c, nil })
	if err != nil {
		return Difference{}, err
	}
	m.mu.Lock()
	err = p.checkLocked()
	m.mu.Unlock()
	if err == nil {
		err = m.checkLastCopies(m.ctx, "change", p.discarded())
	}
	return p.diff, err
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
//
// A backend that is known to have the last copy of a blob must be disabled before it can be
// removed or replaced. Otherwise Change returns an [*InvalidError]. If the old storage stays in
// sync during a replacement, [BackendStatus.Successor] reports that instead.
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
	setDefault(&b.Name, name)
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

// change applies the result of edit to the current settings. edit is called more than once, with
// m.mu held.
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
	gone, err := m.changeExclusively(ctx, noWait, first, edit)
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
	c := m.settingsLocked()
	if t := m.tunables(); t.lowered() { // or the interim quorums would become explicit
		c.WriteQuorum, c.StartQuorum = t.explicit.write, t.explicit.start
	}
	c, err := edit(c)
	if err != nil {
		return nil, err
	}
	return m.planLocked(c)
}

// changeExclusively waits for conflicting operations, makes the change and returns the departed
// backends.
func (m *Mirror) changeExclusively(
	ctx context.Context, noWait bool, first *changePlan, edit func(Change) (Change, error),
) ([]*backend, error) {
	// By name: another change may replace a backend of the first plan before this one runs.
	gone := convertAll(first.gone, func(b *backend) string { return b.cfg.Name })
	interrupt := func(name string) {
		if b := m.backendNamed(name); b != nil {
			b.interrupt()
		}
	}
	if err := m.exclusion.BeginChange(ctx, noWait, gone, interrupt); err != nil {
		return nil, err
	}
	defer m.exclusion.End()
	if err := m.checkLastCopies(ctx, "change", first.discarded()); err != nil { // it reads, so commits must not wait
		return nil, err
	}
	if err := m.pipeline.lock(ctx); err != nil {
		return nil, err
	}
	defer m.pipeline.unlock()
	p, err := m.planEdit(edit)
	stopped := m.inDoubt.stopped.Load()
	switch {
	case err != nil:
		return nil, err
	case p.diff.Empty():
		return nil, nil
	case stopped != nil:
		return nil, stopped
	}
	old := m.tunables()
	if err := p.decide(ctx); err != nil {
		m.tune(old)
		return nil, err
	}
	p.apply()
	return p.gone, nil
}

// decide performs the steps up to and including the update of the record. The caller holds the
// commit slot.
func (p *changePlan) decide(ctx context.Context) error {
	m := p.m
	old := m.tunables()
	need, _ := p.need(old)
	if m.inDoubt.needsResolve() || !m.covers(m.view.Load()) {
		// Lowering StartQuorum is the remedy for too few backends, so resolve must already use it.
		if p.tuning.StartQuorum < old.StartQuorum && p.liveStaying() >= need {
			lower := *old
			lower.StartQuorum = p.tuning.StartQuorum
			m.tuning.Store(&lower)
		}
		if err := m.inDoubt.resolve(ctx); err != nil {
			return err
		}
	}
	m.mu.Lock()
	p.updateLeaving() // resolve may have changed the in-sync set
	err := p.checkLocked()
	m.mu.Unlock()
	if err != nil {
		return err
	}
	if _, look := p.need(old); look {
		if err := m.checkRemaining(ctx, p.losingFullRole(), need); err != nil {
			if few, ok := err.(*UnavailableError); ok {
				return tooFew(p, few.InSync, few.Need, few.Err)
			}
			return err
		}
	}
	if !p.diff.members() {
		return ctx.Err()
	}
	return m.ledger.updateOrRevert(ctx, "change: "+p.diff.String(), p.record)
}

// liveStaying counts the connected in-sync backends that remain.
func (p *changePlan) liveStaying() int {
	live, _ := p.m.inSyncSessions()
	ceases := p.losingFullRole()
	return len(slices.DeleteFunc(live, func(s *session) bool { return slices.Contains(ceases, s.b) }))
}

// record applies the change to the membership record, as a start with the new configuration would.
func (p *changePlan) record(next *membership) {
	members := membersOf(p.backends, p.roles)
	next.recognize(members)
	for _, b := range p.fresh {
		switch e := next.Backends.Edit(b.cfg.Name); {
		case b.replaces != nil && !p.reopened[b]:
			e.Replace()
		case e.InSync: // it is renamed or reopened, and misses commits meanwhile
			e.InSync, e.New = false, true
		}
	}
	next.Backends.Reconcile(members)
}

// apply puts the recorded change into effect. The caller holds the commit slot.
func (p *changePlan) apply() {
	m := p.m
	m.reconfigure(p)
	for _, b := range p.gone {
		m.ClearWarning(WarningBlobsMissing, b.cfg.Name)
		m.run(b.closeAfterExit(m))
	}
	for _, b := range p.fresh {
		b.updateUnverifiedWarning()
		m.run(b.supervised(m))
	}
}

// closeAfterExit returns a function that closes a departed backend once its supervisor has exited.
// If the mirror closed while the record was being written, neither the supervisor nor Close does
// that.
func (b *backend) closeAfterExit(m *Mirror) func() {
	return func() {
		<-b.ended
		b.close()
	}
}

// awaitLeft waits until the storages of the departed backends are closed. The change is already in
// effect, so a hung close is only logged.
func (m *Mirror) awaitLeft(ctx context.Context, gone []*backend) error {
	timer := time.NewTimer(2 * m.tunables().Timeouts.Open)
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

// tunables holds the settings, other than the backends, that Change can modify.
type tunables struct {
	WriteQuorum, StartQuorum int
	CountStale               bool
	ReadPolicy               ReadPolicy
	Timeouts                 Timeouts
	// explicit holds the configured quorums, with 0 for a default. regular has the defaults filled in.
	explicit, regular quorums
}

// tunables extracts those settings from c, whose defaults must not be filled in yet.
func (c Config) tunables() *tunables {
	d := c.withDefaults()
	return tunables{CountStale: d.CountStale, ReadPolicy: d.ReadPolicy, Timeouts: d.Timeouts,
		explicit: quorums{c.WriteQuorum, c.StartQuorum}, regular: quorums{d.WriteQuorum, d.StartQuorum}}.withInterim(false)
}

// tunables returns the current settings. They change only while the commit slot is held.
func (m *Mirror) tunables() *tunables { return m.tuning.Load() }

// tune is tuneLocked for a caller that does not hold m.mu.
func (m *Mirror) tune(t *tunables) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.tuneLocked(t)
}

var readPolicyNames = [...]string{"round robin", "least latency", "primary first"}

// String returns the name of the policy, as shown by tools.
func (p ReadPolicy) String() string {
	if p < 0 || int(p) >= len(readPolicyNames) {
		return fmt.Sprintf("ReadPolicy(%d)", int(p))
	}
	return readPolicyNames[p]
}

// Difference describes the effect of a [Change]. Backend names are listed in the requested
// order.
type Difference struct {
	Added    []string `json:"added,omitempty"`
	Removed  []string `json:"removed,omitempty"`
	Replaced []string `json:"replaced,omitempty"` // same name, different storage
	// Staying names the replaced backends whose old storage stays in sync until the new
	// storage is in sync.
	Staying []string `json:"staying,omitempty"`
	// Order is the new order of all backends. It is set only if the relative order of the
	// remaining backends changes.
	Order    []string        `json:"order,omitempty"`
	Settings []SettingChange `json:"settings,omitempty"`
	// Roles lists changes to the configured roles of the remaining backends.
	Roles []SettingChange `json:"roles,omitempty"`
	// Leaving names the in-sync backends that leave the in-sync set or cease to be full
	// backends, and so no longer count as replicas.
	Leaving []string `json:"leaving,omitempty"`
}

// SettingChange describes the change of one setting, formatted for display.
type SettingChange struct {
	Name string `json:"name"`
	From string `json:"from"`
	To   string `json:"to"`
}

// Empty reports whether nothing changes.
func (d Difference) Empty() bool { return len(d.Lines()) == 0 }

// members reports whether the change affects the set of backends or their roles.
func (d Difference) members() bool {
	return len(d.Added)+len(d.Removed)+len(d.Replaced)+len(d.Roles) > 0
}

// Lines describes the difference, one item per line.
func (d Difference) Lines() []string {
	var lines []string
	emit := func(what string, names []string) {
		for _, name := range names {
			line := what + " backend " + name
			if slices.Contains(d.Leaving, name) {
				line += ", which is in sync"
			}
			if slices.Contains(d.Staying, name) {
				line += ", whose current storage stays in sync until the new one has caught up"
			}
			lines = append(lines, line)
		}
	}
	emit("add", d.Added)
	emit("remove", d.Removed)
	emit("replace", d.Replaced)
	if len(d.Order) > 0 {
		lines = append(lines, "order backends as "+strings.Join(d.Order, ", "))
	}
	for _, r := range d.Roles {
		line := fmt.Sprintf("role of backend %s from %s to %s", r.Name, r.From, r.To)
		if slices.Contains(d.Leaving, r.Name) {
			line += ", which is in sync"
		}
		lines = append(lines, line)
	}
	for _, s := range d.Settings {
		lines = append(lines, fmt.Sprintf("%s from %s to %s", s.Name, s.From, s.To))
	}
	return lines
}

// String describes the difference in one line.
func (d Difference) String() string {
	if d.Empty() {
		return "no difference"
	}
	return strings.Join(d.Lines(), "; ")
}

// changePlan is the computed effect of a Change.
type changePlan struct {
	m        *Mirror
	diff     Difference
	tuning   *tunables
	backends []*backend              // all backends after the change
	fresh    []*backend              // the new backends among them
	gone     []*backend              // removed and replaced backends
	roles    map[*backend]MemberRole // new roles of remaining backends
	rates    map[*backend]int64      // new bandwidths of remaining backends
	reopened map[*backend]bool       // new backends that are the same storage with other options
	// successors replace backends later, once they are in sync.
	successors []*successor
}

// planLocked compares c with the current settings, without side effects. The caller holds m.mu.
func (m *Mirror) planLocked(c Change) (*changePlan, error) {
	cfg := m.cfg
	cfg.Backends = slices.Clone(c.Backends)
	cfg.WriteQuorum = c.WriteQuorum
	cfg.StartQuorum = c.StartQuorum
	cfg.ReadPolicy = c.ReadPolicy
	cfg.Timeouts = c.Timeouts
	cfg.CountStale, cfg.Force = c.CountStale, nil
	present := make(map[string]*backend)
	for _, b := range m.backends {
		present[b.cfg.Name] = b
	}
	for i, b := range cfg.Backends {
		if old := present[b.Name]; b.Open == nil && old != nil {
			cfg.Backends[i].Open = old.cfg.Open // for Validate
		}
	}
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	p := &changePlan{
		m:        m,
		tuning:   cfg.tunables().withInterim(m.membership().Interim),
		roles:    make(map[*backend]MemberRole),
		rates:    make(map[*backend]int64),
		reopened: make(map[*backend]bool),
	}
	known := slices.Clone(m.membership().Backends)
	known.Recognize(convertAll(c.Backends, func(b Backend) roster.Member { return roster.Member{Name: b.Name, Identity: b.Identity} }))
	for _, b := range c.Backends {
		old := present[b.Name]
		if old != nil && b.Open == nil {
			p.backends = append(p.backends, old)
			p.stays(old, b)
			continue
		}
		reason := "newly added; needs a resync"
		if old != nil {
			reason = "storage replaced; the new storage needs a resync"
		}
		fresh, e := newBackend(m, b, errors.New(reason)), known.Get(b.Name)
		isReopened := b.Identity != "" && b.Identity == e.Identity && slices.Contains(c.InPlace, b.Name)
		isReplaced := old != nil && !isReopened
		fresh.inherit(e.ActualRole(b.Role, isReplaced), e.Disabled && !isReplaced)
		if old != nil && canSucceed(old.snapshotLocked(), b, c.InPlace) {
			p.diff.Replaced, p.diff.Staying = append(p.diff.Replaced, b.Name), append(p.diff.Staying, b.Name)
			p.successors = append(p.successors, &successor{old: old, fresh: fresh, slot: make(chan struct{}, 1), done: make(chan struct{})})
			p.backends = append(p.backends, old)
			continue
		}
		if old == nil {
			p.diff.Added = append(p.diff.Added, b.Name)
		} else {
			p.diff.Replaced = append(p.diff.Replaced, b.Name)
			p.gone = append(p.gone, old)
			fresh.replaces, p.reopened[fresh] = old, isReopened
		}
		p.backends, p.fresh = append(p.backends, fresh), append(p.fresh, fresh)
	}
	for _, b := range m.backends {
		if !slices.ContainsFunc(c.Backends, func(w Backend) bool { return w.Name == b.cfg.Name }) {
			p.diff.Removed = append(p.diff.Removed, b.cfg.Name)
			p.gone = append(p.gone, b)
		}
	}
	p.updateLeaving()
	p.diff.Order = m.orderLocked(p.backends)
	p.diff.Settings = append(p.diff.Settings, differences(*m.tunables(), *p.tuning)...)
	return p, nil
}

// stays plans the changes to a backend that remains. The caller holds m.mu.
func (p *changePlan) stays(old *backend, wanted Backend) {
	snap := old.snapshotLocked()
	if from := snap.role.Configured; from != wanted.Role {
		p.roles[old] = MemberRole{Configured: wanted.Role, Actual: wanted.Role}
		p.diff.Roles = append(p.diff.Roles, SettingChange{old.cfg.Name, from.String(), wanted.Role.String()})
	}
	if snap.bandwidth != wanted.Bandwidth {
		p.rates[old] = wanted.Bandwidth
		p.diff.Settings = append(p.diff.Settings, SettingChange{"bandwidth of backend " + old.cfg.Name,
			fmt.Sprint(snap.bandwidth), fmt.Sprint(wanted.Bandwidth)})
	}
}

// discarded names the departing backends whose storages do not return under another name or with other options.
func (p *changePlan) discarded() (names []string) {
	for _, b := range p.gone {
		id := b.cfg.Identity
		if id == "" || !slices.ContainsFunc(p.fresh, func(o *backend) bool { return o.cfg.Identity == id }) {
			names = append(names, b.cfg.Name)
		}
	}
	return names
}

// losingFullRole returns the backends that depart, or that get a role other than full.
func (p *changePlan) losingFullRole() []*backend {
	all := slices.Clone(p.gone)
	for b, role := range p.roles {
		if role.Actual != RoleFull {
			all = append(all, b)
		}
	}
	return all
}

// updateLeaving sets diff.Leaving to the backends that leave the current in-sync set.
func (p *changePlan) updateLeaving() {
	p.diff.Leaving = nil
	for _, b := range p.losingFullRole() {
		if b.entry().InSync {
			p.diff.Leaving = append(p.diff.Leaving, b.cfg.Name)
		}
	}
}

// orderLocked returns the names in wanted if the relative order of the existing backends changes,
// and otherwise nil.
func (m *Mirror) orderLocked(wanted []*backend) []string {
	index := func(name string) int {
		return slices.IndexFunc(m.backends, func(b *backend) bool { return b.cfg.Name == name })
	}
	names := make([]string, len(wanted))
	last, moved := -1, false
	for i, b := range wanted {
		names[i] = b.cfg.Name
		if at := index(b.cfg.Name); at >= 0 {
			moved = moved || at < last
			last = at
		}
	}
	if !moved {
		return nil
	}
	return names
}

// differences lists the settings that differ.
func differences(from, to tunables) []SettingChange {
	var all []SettingChange
	note := func(name string, from, to any) {
		if from != to {
			all = append(all, SettingChange{name, fmt.Sprint(from), fmt.Sprint(to)})
		}
	}
	note("write quorum", from.WriteQuorum, to.WriteQuorum)
	note("start quorum", from.StartQuorum, to.StartQuorum)
	if from.lowered() || to.lowered() {
		note("eventual write quorum", from.regular.write, to.regular.write)
		note("eventual start quorum", from.regular.start, to.regular.start)
	}
	note("count stale backends", from.CountStale, to.CountStale)
	note("read policy", from.ReadPolicy, to.ReadPolicy)
	for _, t := range []struct {
		name     string
		from, to time.Duration
	}{
		{"open", from.Timeouts.Open, to.Timeouts.Open},
		{"vote", from.Timeouts.Vote, to.Timeouts.Vote},
		{"finish", from.Timeouts.Finish, to.Timeouts.Finish},
		{"read", from.Timeouts.Read, to.Timeouts.Read},
		{"register", from.Timeouts.Register, to.Timeouts.Register},
		{"pack settle", from.Timeouts.PackSettle, to.Timeouts.PackSettle},
		{"pack", from.Timeouts.Pack, to.Timeouts.Pack},
	} {
		note(t.name+" timeout", t.from, t.to)
	}
	return all
}

// need returns how many backends must stay in sync, and whether that must be checked. A change that
// removes no in-sync backend and raises no quorum is exempt: it makes nothing worse, and may be the
// remedy for too few backends.
func (p *changePlan) need(now *tunables) (n int, look bool) {
	t := p.tuning
	return max(1, t.WriteQuorum, t.StartQuorum),
		len(p.diff.Leaving) > 0 || t.WriteQuorum > now.WriteQuorum || t.StartQuorum > now.StartQuorum
}

// stayingLocked counts the serving backends that remain. The caller holds m.mu.
func (p *changePlan) stayingLocked() (n int) {
	ceases := p.losingFullRole()
	for _, b := range p.backends {
		if !slices.Contains(ceases, b) && b.snapshotLocked().serving() {
			n++
		}
	}
	return n
}

// checkLocked rejects a plan that would leave too few backends in sync, judging by their current
// states.
func (p *changePlan) checkLocked() error {
	need, look := p.need(p.m.tunables())
	if n := p.stayingLocked(); look && n < need {
		return tooFew(p, n, need, nil)
	}
	return nil
}

func tooFew(p *changePlan, n, need int, err error) error {
	reason := fmt.Errorf("change refused (%v): too few backends would remain in sync", p.diff)
	if err != nil {
		reason = fmt.Errorf("%w: %w", reason, err)
	}
	return &UnavailableError{InSync: n, Need: need, Err: reason}
}
