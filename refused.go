package raidstorage

// A refused start. Who reads it was perhaps woken by it: it names each copy, how it ends, how
// much it holds and what only it has, then what to type, and what that would cost. Nothing
// is changed by a start that is refused.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/compare"
)

const (
	// describeFor bounds the time spent on finding out what only one copy holds.
	describeFor = 10 * time.Second
	// keptBeside says what becomes of the transactions that an operator gives up.
	keptBeside = "Transactions that only other backends hold are rolled back when those backends are recovered, " +
		"and saved in a file next to their storage; a backend behind a ZEO server keeps them and stays out of the mirror"
)

// refuse refuses a start for which too little is there: it says of each backend what it
// lacks.
func (st *starting) refuse(ctx context.Context, cause error) error {
	m := st.m
	if err := ctx.Err(); err != nil {
		return err
	}
	e := &StartError{Membership: *m.ledger.current(), Backends: make(map[string]string), why: cause.Error(), cause: cause}
	if few, ok := errors.AsType[*UnavailableError](cause); ok && few.Need > 0 { // the rest is said of each backend
		e.why = (&UnavailableError{InSync: few.InSync, Need: few.Need}).Error()
	}
	for _, name := range m.ledger.current().InSync {
		e.Backends[name] = "recorded as in sync, but not configured"
	}
	held, copies := st.describeAll(ctx)
	for _, b := range m.backends {
		name := b.cfg.Name
		e.Backends[name] = b.standing()
		if held[name] != "" {
			e.Backends[name] += "; " + held[name]
		}
	}
	e.Hint = "Bring back an in-sync backend: check that its disk is mounted and its server is running."
	if l := m.ledger.current().Last; l != nil {
		e.Hint += fmt.Sprintf(" Clients have seen transactions up to at least %s.", when(l.TID))
	}
	if len(copies) > 0 {
		best := slices.MaxFunc(copies, func(a, b copyOf) int {
			return cmp.Or(cmp.Compare(a.end(), b.end()), cmp.Compare(st.trust(a), st.trust(b)))
		})
		e.Hint += fmt.Sprintf("\nTo continue without it, start once with -force %s (Config.Force), the most recent available backend: "+
			"clients lose all transactions that it is missing.\n%s", best.name(), keptBeside)
	}
	return e
}

// trust ranks copies that end alike by what is known of them: one that is damaged comes last,
// and first one that is in sync by the record and whole.
func (st *starting) trust(c copyOf) int {
	b, name := c.s.b, c.name()
	switch {
	case slices.Contains(st.m.ledger.current().Damaged, name) || b.lacksBlobs(st.m.ledger.current()):
		return 0
	case slices.Contains(st.m.ledger.current().InSync, name) && !b.exchanged() && b.reasonNow() == notOpened:
		return 2
	}
	return 1
}

// standing says how the record and the world see b.
func (b *backend) standing() string {
	m := b.m
	snap, reason := b.snapshot(), b.reasonNow()
	s, role := snap.session, snap.role.Actual
	inSync := slices.Contains(m.ledger.current().InSync, b.cfg.Name)
	switch {
	case role != RoleFull && inSync:
		return fmt.Sprintf("recorded as in sync, but now configured as %v", role)
	case role != RoleFull:
		return fmt.Sprintf("%v, so not in sync and possibly missing acknowledged transactions", role)
	case inSync && b.exchanged():
		return fmt.Sprintf("recorded as in sync with storage %s, but now configured with %s", m.ledger.current().Identities[b.cfg.Name], b.cfg.Identity)
	case inSync && (s == nil || s.dead.Load()):
		return fmt.Sprintf("recorded as in sync, but failed (%s): %s", b.place(), reason)
	case inSync && reason != notOpened:
		return "recorded as in sync, but incomplete: " + reason
	case inSync:
		return "recorded as in sync, and reachable"
	case s == nil:
		return fmt.Sprintf("not in sync since before epoch %d, and failed: %s", m.ledger.current().Epoch, reason)
	}
	return fmt.Sprintf("reachable, but not in sync and possibly missing acknowledged transactions (membership record: %s)", m.ledger.current().Reason)
}

// parted refuses a start because each of several copies has something of its own.
func (st *starting) parted(ctx context.Context, copies []copyOf) error {
	e := &StartError{Membership: *st.m.ledger.current(), Backends: make(map[string]string),
		why: "each backend holds transactions that another is missing; an operator must choose one"}
	ctx, cancel := context.WithTimeout(ctx, describeFor)
	defer cancel()
	for _, c := range copies {
		e.Backends[c.name()] = st.describe(ctx, c, copies)
	}
	e.Hint = fmt.Sprintf("No backend was changed. Start once with %s (Config.Force) to continue with that backend's log.\n%s", choices(copies), keptBeside)
	return e
}

// refuseFirst refuses a first start: the record knows nothing yet of any copy.
func (st *starting) refuseFirst(ctx context.Context, why string, cause error) error {
	e := &StartError{Membership: *st.m.ledger.current(), Backends: make(map[string]string), why: why, cause: cause}
	held, copies := st.describeAll(ctx)
	for _, b := range st.m.full() {
		e.Backends[b.cfg.Name] = cmp.Or(held[b.cfg.Name], "failed: "+b.reasonNow())
	}
	if len(copies) > 0 {
		e.Hint = fmt.Sprintf("Start once with %s (Config.Force) to start from that backend.\nThe other backends lose nothing: "+
			"a copy of the same database is resynced, and transactions that only it holds are saved in a file next to it; "+
			"a different database is left unchanged and stays out of the mirror", choices(copies))
	}
	return e
}

// choices names copies as one types them.
func choices(copies []copyOf) string {
	names := make([]string, len(copies))
	for i, c := range copies {
		names[i] = "-force " + c.name()
	}
	slices.Sort(names)
	return strings.Join(names, " or ")
}

// describeAll describes the copies that can be read, by the names of their backends. It also
// returns those that are not empty.
func (st *starting) describeAll(ctx context.Context) (texts map[string]string, filled []copyOf) {
	ctx, cancel := context.WithTimeout(ctx, describeFor)
	defer cancel()
	var copies []copyOf
	for _, snap := range st.m.snapshots() {
		if s := snap.session; snap.connected() {
			if last, err := lastOf(ctx, s); err == nil {
				copies = append(copies, copyOf{s: s, last: last})
			}
		}
	}
	texts = make(map[string]string)
	for _, c := range copies {
		texts[c.name()] = st.describe(ctx, c, copies)
	}
	return texts, slices.DeleteFunc(copies, func(c copyOf) bool { return c.last == nil })
}

// describe says where a copy is, how it ends, and what only it holds.
func (st *starting) describe(ctx context.Context, c copyOf, all []copyOf) string {
	text := c.s.storage.Name()
	if c.last == nil {
		return text + " is empty"
	}
	text += fmt.Sprintf(" holds %s, the last from %s (%v)", countQuickly(ctx, c.s), when(c.end()), c.end())
	for _, o := range all {
		if o.s == c.s || o.last == nil {
			continue
		}
		found, err := compare.LastCommon(ctx, c.s.timely, o.s.timely, MaxTID, false)
		switch {
		case err != nil:
			text += fmt.Sprintf("; comparison with %s timed out", o.name())
		case found.Shared == 0:
			text += fmt.Sprintf("; it has nothing in common with %s", o.name())
		case found.Extra == 0:
			text += fmt.Sprintf("; %s holds all of it", o.name())
		default:
			text += fmt.Sprintf("; %d of them, starting %s, are not on %s", found.Extra, when(found.First), o.name())
		}
	}
	return text
}

// countQuickly says how many transactions s has, as far as it can be told soon.
func countQuickly(ctx context.Context, s *session) string {
	size, complete := s.measure(ctx, 1, MaxTID)
	n := size.transactions
	switch {
	case !complete:
		return fmt.Sprintf("more than %d transactions", n)
	case n == 1:
		return "1 transaction"
	}
	return fmt.Sprintf("%d transactions", n)
}

// place says for people where a backend's storage is.
func (b *backend) place() string {
	if s := b.snapshot().session; s != nil {
		return s.storage.Name()
	}
	return cmp.Or(b.cfg.Identity, "its storage")
}
