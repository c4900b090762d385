package raidstorage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/mirror/transform"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
	"github.com/zeoraid/raidstorage/internal/text/pointintime"
	"github.com/zeoraid/raidstorage/internal/text/release"
)

// A refused start may be read during an outage. Its error describes each backend, where its log
// ends and what only it holds, and then gives the command to run and what that would discard.

const (
	// describeTimeout limits the time spent on describing the backends.
	describeTimeout = 10 * time.Second
	// rollbackHint explains what happens to the transactions that an operator discards.
	rollbackHint = "Transactions that only other backends hold are rolled back when those backends are recovered, " +
		"and saved in a file next to their storage; a backend behind a ZEO server keeps them and stays out of the mirror"
	// mismatchHint is for a backend that is not opened as it was filled.
	mismatchHint = "Open each backend with the codec and the key that it was filled with. No backend was changed."
)

// refuse returns the error for a start with too few usable backends.
func (st *startup) refuse(ctx context.Context, cause error) error {
	m := st.m
	if err := ctx.Err(); err != nil {
		return err
	}
	e := &StartError{
		Membership: m.membership().stored(),
		Backends:   make(map[string]string),
		why:        cause.Error(),
		cause:      st.withConfigError(cause, (*backend).namedInSync),
	}
	if few, ok := errors.AsType[*UnavailableError](cause); ok && few.Need > 0 { // the details are given per backend
		e.why = (&UnavailableError{InSync: few.InSync, Need: few.Need}).Error()
		if slices.ContainsFunc(m.backends, (*backend).hasMoved) {
			e.why = "an in-sync backend has another location than at the last start"
		}
	}
	for _, name := range m.membership().Backends.InSync() {
		e.Backends[name] = "recorded as in sync, but not configured"
	}
	held, copies := st.describeAll(ctx)
	for _, b := range m.backends {
		name := b.cfg.Name
		e.Backends[name] = b.describeStanding()
		if held[name] != "" {
			e.Backends[name] += "; " + held[name]
		}
	}
	mayBeDeleted := len(copies) == 0 && slices.ContainsFunc(m.backends, func(b *backend) bool {
		isEmpty := held[b.cfg.Name] != ""
		return b.namedInSync() && (isEmpty || errors.Is(b.snapshot().cause, fs.ErrNotExist))
	})
	e.Hint = "Bring back an in-sync backend: check that its disk is mounted and its server is running."
	remedy := "To continue without it"
	if slices.ContainsFunc(m.backends, (*backend).hasMoved) {
		e.Hint = "Check the path or address of each backend: another spelling, such as an absolute path, counts as a move."
		remedy = "If you have moved its files"
	}
	if slices.ContainsFunc(m.backends, func(b *backend) bool { return b.namedInSync() && b.isMismatched() }) {
		e.Hint, mayBeDeleted = mismatchHint, false
	}
	if i := slices.IndexFunc(m.backends, (*backend).obstructed); i >= 0 {
		e.Hint = fmt.Sprintf("The error of backend %s is not damage: check the permissions of its files, that its disk is writable and "+
			"has free space, and the limit on open files.", m.backends[i].cfg.Name)
		copies = slices.DeleteFunc(copies, func(c candidate) bool { return st.rank(c) < 2 }) // forcing these would lose data (rule D5)
		mayBeDeleted = false
	}
	if hint := cmp.Or(st.slowHint((*backend).namedInSync), st.upgradeHint()); hint != "" {
		e.Hint, copies, mayBeDeleted = hint, nil, false
	}
	if l := m.membership().Last; l != nil {
		e.Hint += fmt.Sprintf(" Clients have seen transactions up to at least %s.", formatTime(l.TID))
	}
	if hint := st.salvageHint((*backend).namedInSync); hint != "" {
		e.Hint += "\n" + hint
	}
	if mayBeDeleted && m.cfg.StateDir != "" {
		e.Hint += "\nIf you have deleted the data on purpose, move the state directory " + cmdline.Path(m.cfg.StateDir) +
			" away to begin again. A new, empty database also needs empty backends and, for each backup, a new archive."
	}
	if len(copies) > 0 {
		best := slices.MaxFunc(copies, func(a, b candidate) int {
			return cmp.Or(cmp.Compare(a.end(), b.end()), cmp.Compare(st.rank(a), st.rank(b)))
		})
		return e.offerLoss("\n%s, start once with -force %s (Config.Force = []string{%q}), the most recent available backend: "+
			"clients lose all transactions that it is missing.%s%s",
			remedy, m.forceName(best.name()), best.name(), st.unfinishedCopyHint(ctx, best), st.othersHint(copies, best))
	}
	return e
}

// othersHint returns rollbackHint as a further line, or "" if all backends are known to end as best does.
func (st *startup) othersHint(copies []candidate, best candidate) string {
	differs := func(c candidate) bool { return c.last.TID != best.last.TID || c.last.Digest != best.last.Digest }
	if len(copies) == len(st.m.backends) && !slices.ContainsFunc(copies, differs) {
		return ""
	}
	return "\n" + rollbackHint
}

// unfinishedCopyHint returns a warning if c may hold only the beginning of a packed log, or "". Unlike
// other prefixes, that is no earlier state of the database: it lacks every object that changed later.
func (st *startup) unfinishedCopyHint(ctx context.Context, c candidate) string {
	if last := st.m.membership().Last; last == nil || c.end() >= last.TID {
		return ""
	}
	if _, packed, _ := compare.FirstFrom(ctx, c.s.storage, c.end(), c.end()); !packed {
		return ""
	}
	return fmt.Sprintf(" But %s ends with a packed transaction, so it is probably an unfinished copy, which lacks objects of any age: "+
		"restore a backup instead.", c.name())
}

// slowHint returns the hint for a start in which one of the backends that matter has opened and then
// timed out, or "" if none has. Its data is probably intact, so no hint may suggest -force (rule N1).
func (st *startup) slowHint(matters func(*backend) bool) string {
	for _, snap := range st.m.snapshots() {
		if snap.session != nil && snap.session.timedOut.Load() && matters(snap.backend) {
			return fmt.Sprintf("Backend %s could be opened, but then stopped responding, which does not indicate a loss of data: "+
				"check its disk and its network, or raise read-timeout and vote-timeout, and start again.", snap.name)
		}
	}
	return ""
}

// upgradeHint returns the hint for a start in which the host of an in-sync backend is too old, or "". Its data is
// intact, so no hint may suggest -force.
func (st *startup) upgradeHint() string {
	for _, snap := range st.m.snapshots() {
		if old, ok := errors.AsType[*release.TooOldError](snap.cause); ok && snap.backend.namedInSync() {
			return "No backend was changed: " + old.Error() + "."
		}
	}
	return ""
}

// salvageHint returns the hint for a start in which one of the backends that matter has a bad sector, or "".
func (st *startup) salvageHint(matters func(*backend) bool) string {
	for _, snap := range st.m.snapshots() {
		read, ok := errors.AsType[*fs.PathError](snap.cause)
		if ok && read.Op == "read" && osfile.IsBadSector(read) && matters(snap.backend) {
			return fmt.Sprintf("The disk of backend %s cannot read a part of its file. If no other backend or backup has that data, keep the file, "+
				"and replace it with the copy that this command writes: %s", snap.name, cmdline.Salvage("recover", read.Path))
		}
	}
	return ""
}

// hasMoved reports whether b is recorded as in sync, but at another location. A codec is also part of its identity.
func (b *backend) hasMoved() bool { return b.namedInSync() && b.identityChanged() && !b.isMismatched() }

// isMismatched reports whether b has failed to open because it is configured with the wrong codec, or without one.
func (b *backend) isMismatched() bool {
	mismatch, ok := errors.AsType[*transform.MismatchError](b.snapshot().cause)
	return ok && !mismatch.Stray
}

// obstructed reports whether b is recorded as in sync, and has failed for a reason that leaves its data intact.
func (b *backend) obstructed() bool {
	return b.entry().InSync && osfile.NamesObstacle(b.bareReason())
}

// rank orders backends with equal tails for the hint: damaged ones lowest, and valid in-sync ones
// highest.
func (st *startup) rank(c candidate) int {
	b, e := c.s.b, c.entry()
	switch {
	case e.Damaged || b.lacksBlobs():
		return 0
	case e.InSync && !b.identityChanged() && b.snapshot().unexamined():
		return 2
	}
	return 1
}

// describeStanding describes the recorded and the actual state of b.
func (b *backend) describeStanding() string {
	m := b.m
	snap, reason := b.snapshot(), b.bareReason()
	s, role := snap.session, snap.role.Actual
	inSync := b.entry().InSync
	switch {
	case role != RoleFull && inSync:
		return fmt.Sprintf("recorded as in sync, but now configured as %v", role)
	case role != RoleFull:
		return fmt.Sprintf("%v, so not in sync and possibly missing acknowledged transactions", role)
	case inSync && b.identityChanged() && !lacksCodec(snap.cause):
		return fmt.Sprintf("recorded as in sync with storage %s, but now configured with %s", b.entry().Identity, b.cfg.Identity)
	case inSync && (s == nil || s.dead.Load()):
		return fmt.Sprintf("recorded as in sync, but failed (%s): %s", b.place(), reason)
	case inSync && !snap.unexamined():
		return "recorded as in sync, but incomplete: " + reason
	case inSync:
		return "recorded as in sync, and reachable"
	case s == nil:
		return fmt.Sprintf("not in sync since before epoch %d, and failed: %s", m.membership().Epoch, reason)
	}
	return fmt.Sprintf("reachable, but not in sync and possibly missing acknowledged transactions (membership record: %s)",
		m.membership().Reason)
}

// refuseDiverged returns the error for a start with diverged logs.
func (st *startup) refuseDiverged(ctx context.Context, copies []candidate) error {
	e := &StartError{Membership: st.m.membership().stored(), Backends: make(map[string]string),
		why: "each backend holds transactions that another is missing; an operator must choose one"}
	ctx, cancel := context.WithTimeout(ctx, describeTimeout)
	defer cancel()
	for _, c := range copies {
		standing := "not in sync"
		if c.entry().InSync && c.invalid == "" {
			standing = "recorded as in sync"
		}
		e.Backends[c.name()] = standing + "; " + st.describe(ctx, c, copies)
	}
	e.Hint = "No backend was changed."
	return e.offerLoss(" Start once with %s (Config.Force) to continue with that backend's log.\n%s", st.forceChoices(copies), rollbackHint)
}

// refuseFirst returns the error for a refused first start, when there is no record.
func (st *startup) refuseFirst(ctx context.Context, why string, cause error) error {
	all := func(*backend) bool { return true }
	cause = st.withConfigError(cause, all)
	e := &StartError{Membership: st.m.membership().stored(), Backends: make(map[string]string), why: why, cause: cause}
	held, copies := st.describeAll(ctx)
	for _, b := range st.m.full() {
		e.Backends[b.cfg.Name] = cmp.Or(held[b.cfg.Name], "failed: "+b.bareReason())
	}
	if e.Hint = st.slowHint(all); e.Hint == "" && len(copies) > 0 {
		e.Forcible = true
		e.Hint = fmt.Sprintf("Start once with %s (Config.Force) to start from that backend.\nThe other backends lose nothing: "+
			"a copy of the same database is resynced, and transactions that only it holds are saved in a file next to it; "+
			"a different database is left unchanged and stays out of the mirror", st.forceChoices(copies))
	}
	if slices.ContainsFunc(st.m.backends, func(b *backend) bool { return lacksCodec(b.snapshot().cause) }) {
		e.why = "all backends must open at the first start"
	}
	if slices.ContainsFunc(st.m.backends, (*backend).isMismatched) {
		e.Hint = mismatchHint + "\n" + e.Hint
	}
	e.Hint = strings.TrimSpace(st.salvageHint(all) + "\n" + e.Hint)
	return e
}

// withConfigError adds to cause, which may be nil, the error of a backend whose file another process has open, or
// of one that matters and does not fit its codec. A program can then distinguish these errors from an outage.
func (st *startup) withConfigError(cause error, matters func(*backend) bool) error {
	for _, b := range st.m.full() {
		if locked, ok := errors.AsType[lockedFile](b.snapshot().cause); ok {
			return errors.Join(cause, locked)
		}
		if invalid, ok := errors.AsType[*InvalidError](b.snapshot().cause); ok && matters(b) && b.isMismatched() {
			return errors.Join(cause, invalid)
		}
	}
	return cause
}

// forceChoices lists the -force flags that select each of copies.
func (st *startup) forceChoices(copies []candidate) string {
	names := make([]string, len(copies))
	for i, c := range copies {
		names[i] = "-force " + st.m.forceName(c.name())
	}
	slices.Sort(names)
	return strings.Join(names, " or ")
}

// describeAll describes each readable backend, by name. It also returns those that are not empty.
func (st *startup) describeAll(ctx context.Context) (texts map[string]string, filled []candidate) {
	var copies []candidate
	for _, snap := range st.m.snapshots() {
		if s := snap.session; snap.connected() {
			readLast := func(ctx context.Context) (*Landmark, error) { return lastOf(ctx, s) }
			// Only silence counts here, because a hint that overlooks a backend recommends an older one.
			last, err := deadline.Call(ctx, deadline.Policy{Timeout: describeTimeout}, readLast)
			if err == nil {
				copies = append(copies, candidate{s: s, last: last})
			} else if isTimeout(err) {
				s.timedOut.Store(true)
			}
		}
	}
	ctx, cancel := context.WithTimeout(ctx, describeTimeout)
	defer cancel()
	texts = make(map[string]string)
	for _, c := range copies {
		texts[c.name()] = st.describe(ctx, c, copies)
	}
	return texts, slices.DeleteFunc(copies, func(c candidate) bool { return c.last == nil })
}

// describe returns where c is stored, where its log ends, and what only it holds.
func (st *startup) describe(ctx context.Context, c candidate, all []candidate) string {
	text := c.s.storage.Name()
	if c.last == nil {
		return text + " is empty"
	}
	text += fmt.Sprintf(" holds %s, the last from %s (%v)", countQuickly(ctx, c.s), formatTime(c.end()), c.end())
	for _, o := range all {
		if o.s == c.s || o.last == nil {
			continue
		}
		found, err := compare.LastCommon(ctx, c.s.storage, o.s.storage, MaxTID, false)
		var firstOwn TID // found.First is the earlier of both logs' own transactions
		if err == nil && found.Extra > 0 {
			firstOwn, _, err = compare.FirstFrom(ctx, c.s.storage, found.Last+1, MaxTID)
		}
		switch {
		case err != nil && ctx.Err() != nil:
			text += fmt.Sprintf("; comparison with %s timed out", o.name())
		case err != nil:
			text += fmt.Sprintf("; comparison with %s failed: %v", o.name(), err)
		case found.Shared == 0:
			text += fmt.Sprintf("; it has nothing in common with %s", o.name())
		case found.Extra == 0:
			text += fmt.Sprintf("; %s holds all of it", o.name())
		default:
			text += fmt.Sprintf("; %d of them, starting %s, are not on %s", found.Extra, formatTime(firstOwn), o.name())
		}
	}
	return text
}

// countQuickly describes how many transactions s has, as far as they can be counted within
// measureTimeout.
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

// place returns the location of b's storage, for display.
func (b *backend) place() string {
	if s := b.snapshot().session; s != nil {
		return s.storage.Name()
	}
	return cmp.Or(b.cfg.Identity, "its storage")
}

func (st *startup) refuseBlank(ctx context.Context, chosen candidate, holder string) error {
	held, copies := st.describeAll(ctx)
	e := &StartError{Membership: st.m.membership().stored(), Backends: held, Forcible: true,
		why: fmt.Sprintf("forced backend %s holds no data, and would replace the database in backend %s", chosen.name(), holder),
		Hint: fmt.Sprintf("No backend was changed. Mount the disk of %s or complete its restore, or start without -force (Config.Force).",
			chosen.name())}
	if !slices.ContainsFunc(copies, func(c candidate) bool { return c.name() == holder }) {
		e.Backends[holder] = "cannot be read, and may hold the database"
	}
	e.Hint += "\nA new, empty database needs empty backends and a new state directory"
	return e
}

// refuseRewritten returns the error for a start at which no log is certain to hold all data.
func (st *startup) refuseRewritten(ctx context.Context, all []candidate, c candidate, d *compare.Difference) error {
	e := &StartError{Membership: st.m.membership().stored(), Backends: make(map[string]string),
		why: fmt.Sprintf("another program has rewritten the log of backend %s, and %s; an operator must choose a backend",
			c.name(), d.What),
		Hint: "No backend was changed. Put the original file back"}
	for _, o := range all {
		e.Backends[o.name()] = st.describe(ctx, o, nil)
		if st.isRewritten(o) {
			e.Backends[o.name()] += "; " + rewrittenReason
		}
	}
	return e.offerLoss(", or start once with %s (Config.Force) to continue with that backend's log.\n"+
		"A backend that differs from it gets a full resync, which saves its old log next to its storage", st.forceChoices(all))
}

// formatTime formats the time of a transaction for display.
func formatTime(tid TID) string { return pointintime.Format(tid, time.UTC) }
