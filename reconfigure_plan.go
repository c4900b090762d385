package raidstorage

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/mirror/roster"
)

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
	// successors replace backends later, once they are in sync.
	successors []*successor
}

// planLocked compares c with the current settings, without side effects. The caller holds m.mu.
func (m *Mirror) planLocked(c Change) (*changePlan, error) {
	cfg := m.cfg
	cfg.Backends = slices.Clone(c.Backends)
	cfg.WriteQuorum, cfg.StartQuorum, cfg.ReadPolicy, cfg.Timeouts = c.WriteQuorum, c.StartQuorum, c.ReadPolicy, c.Timeouts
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
	p := &changePlan{m: m, tuning: cfg.tunables().withInterim(m.membership().Interim), roles: make(map[*backend]MemberRole), rates: make(map[*backend]int64)}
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
		fresh.inherit(e.ActualRole(b.Role), e.Disabled && old == nil)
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
			fresh.replaces = old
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
