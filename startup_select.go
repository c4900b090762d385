package raidstorage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/compare"
	"github.com/zeoraid/raidstorage/internal/limits"
)

// Whose log is the log. A start goes by the record, but other hands may have been at the
// storages since it was written: a disk is not mounted, a copy was restored, one was served
// by its own server for a while. Before anything is written or served (rules S8 to S11):
//
//	whole    who is in sync by the record and lacks what the record says that a whole
//	         copy holds leaves it; if too few are left the start is refused
//	longest  of the whole ones the log that ends last is the log, whoever wrote it,
//	         provided that each other one is a beginning of it; those that lack more
//	         than what may have been in flight are recovered
//	part     where two copies have something of their own each, the start is refused: a
//	         person chooses, by Force
//	others   so it is where a copy that is not in sync was written by others since it
//	         left, and the log that is to be served lacks that
//
// Nothing is changed where a start is refused.

// candidate is what one backend holds at a start.
type candidate struct {
	s       *session
	last    *Landmark // its last transaction; nil: it is empty
	invalid string    // why it is not whole; empty: it is
}

func (c candidate) name() string { return c.s.b.cfg.Name }

func (c candidate) end() TID {
	if c.last == nil {
		return 0
	}
	return c.last.TID
}

// inspect looks at those that can be read, and of those in sync whether they are whole.
func (st *startup) inspect(ctx context.Context, inSync []string) (in, out []candidate) {
	m, closedAt := st.m, st.m.ledger.closedAt
	for _, b := range m.full() {
		s := b.snapshot().session
		if s == nil || s.dead.Load() {
			continue
		}
		counts := slices.Contains(inSync, b.cfg.Name)
		c, err := onWorker(ctx, m, "inspect", s, func(ctx context.Context) (candidate, error) {
			c := candidate{s: s}
			var err error
			if c.last, err = lastOf(ctx, s); err == nil && counts {
				c.invalid, err = m.ledger.current().lacks(ctx, s.timed, m.ledger.current().Last)
			}
			if err == nil && counts && c.invalid == "" {
				c.invalid, err = m.ledger.current().endsEarly(ctx, c, closedAt)
			}
			return c, err
		})
		switch {
		case err != nil: // it is a fault, and told as such
		case counts:
			in = append(in, c)
		default:
			out = append(out, c)
		}
	}
	return in, out
}

// lastOf returns the last transaction of s, nil if there is none.
func lastOf(ctx context.Context, s *session) (*Landmark, error) {
	end, err := s.timed.LastTID(ctx)
	if err != nil {
		return nil, err
	}
	last, err := landmarkAt(ctx, s.timed, end)
	if err == nil && end != 0 && last == nil {
		err = lastTxnNotFound(s.storage, end)
	}
	return last, err
}

// selectLog takes those out of next.InSync that are not whole, or that lack what another one
// holds. A *StartError says that a person must choose.
func (st *startup) selectLog(ctx context.Context, next *Membership) error {
	m := st.m
	in, out := st.inspect(ctx, next.InSync)
	if err := ctx.Err(); err != nil {
		return err
	}
	if slices.ContainsFunc(in, func(c candidate) bool { return c.invalid == "" && !c.s.b.lacksBlobs(m.ledger.current()) }) {
		for i, c := range in {
			if c.invalid == "" && c.s.b.lacksBlobs(m.ledger.current()) {
				in[i].invalid = blobDirReplaced
			}
		}
	}
	intact := slices.DeleteFunc(slices.Clone(in), func(c candidate) bool { return c.invalid != "" })
	for _, c := range in {
		if c.invalid == "" {
			continue
		}
		m.cfg.Logger.Warn("in-sync backend failed startup validation", "backend", c.name(), "storage", c.s.storage.Name(), "reason", c.invalid)
		st.exclude(next, c, fmt.Sprintf("%s: %s", c.s.storage.Name(), c.invalid))
		out = append(out, c)
	}
	if need := st.floor(next.InSync); len(next.InSync) < need || len(intact) == 0 {
		return st.refuse(ctx, &UnavailableError{InSync: len(intact), Need: need})
	}
	keep := slices.MaxFunc(intact, func(a, b candidate) int { return cmp.Compare(a.end(), b.end()) })
	for _, c := range intact {
		if own, err := st.holdsMore(ctx, c, keep, st.lastOwnTID()); err != nil {
			return err
		} else if own {
			return st.refuseDiverged(ctx, append(intact, out...))
		}
	}
	for _, c := range out {
		if own, err := st.writtenByOthers(ctx, c, keep, intact); err != nil {
			return err
		} else if own {
			return st.refuseDiverged(ctx, append(intact, out...))
		}
		if _, doubtful := m.ledger.doubtful[c.s.b]; !doubtful && c.invalid != blobDirReplaced && c.end() > m.ledger.current().Told[c.name()] {
			m.ledger.seen[c.s.b] = c.end() // nothing of it is unknown
		}
	}
	return st.adoptLog(ctx, next, intact, keep)
}

// exclude takes c out of a record that is to be written.
func (st *startup) exclude(next *Membership, c candidate, reason string) {
	next.InSync = withoutNames(next.InSync, c.name())
	next.Reason += "; " + c.name() + ": " + reason
	if c.invalid != blobDirReplaced {
		st.m.ledger.seen[c.s.b] = c.end()
	}
	c.s.b.setReason(reason)
}

// holdsMore tells whether the end of c is not in the log of keep. Where keep was packed since,
// that is no proof; but what others wrote to c, later than made, and keep does not show, a
// person must judge.
func (st *startup) holdsMore(ctx context.Context, c, keep candidate, made TID) (bool, error) {
	if c.s == keep.s || c.last == nil {
		return false, nil
	}
	if same, err := st.differsOnlyByPack(ctx, c, keep); same || err != nil {
		return false, err
	}
	return onWorker(ctx, st.m, "compare", keep.s, func(ctx context.Context) (bool, error) {
		lacks, err := st.m.ledger.current().lacks(ctx, keep.s.timed, c.last)
		if lacks != "" || err != nil || c.end() <= made {
			return lacks != "", err
		}
		own, err := landmarkAt(ctx, keep.s.timed, c.end())
		return own == nil, err
	})
}

// lastOwnTID returns the last transaction that this mirror is known to have made, or packed.
func (st *startup) lastOwnTID() TID {
	m := st.m
	if m.ledger.closedAt > 0 {
		return max(m.ledger.closedAt, m.ledger.current().PackHorizon)
	}
	return max(m.tids.reserved, m.ledger.current().PackHorizon) // it has crashed: what was noted last is some seconds old
}

// writtenByOthers tells whether c, which is not in sync, holds transactions that it got
// after it had left, and that keep lacks. What it holds from before was never
// acknowledged, as it would not have left then. keep may have been packed by itself: what
// another whole copy still has was not written by others.
func (st *startup) writtenByOthers(ctx context.Context, c, keep candidate, intact []candidate) (bool, error) {
	m := st.m
	name := c.name()
	if c.s.b.identityChanged() || !slices.Contains(m.ledger.current().Members, name) || slices.Contains(m.ledger.current().New, name) {
		return st.continues(ctx, c, keep)
	}
	known, ok := m.ledger.current().Left[name]
	if !ok { // of an earlier version: it left before the record was written
		known = TIDFromTime(m.ledger.current().Time) + tidStep
	}
	another := ok && known == 0 // nobody knows what it had: see the end
	if held := m.ledger.current().Held[name]; held != nil && c.end() <= known && c.end() > 0 {
		lacks, err := onWorker(ctx, m, "inspect", c.s, func(ctx context.Context) (string, error) {
			return m.ledger.current().lacks(ctx, c.s.timed, held)
		})
		if err != nil {
			return false, nil // it is a fault, and not in sync anyway
		}
		if lacks != "" { // it is not the copy that left, but perhaps an older state of it
			known, another = 0, true
		}
	}
	switch c.invalid {
	case "":
	case blobDirReplaced: // its log is that of one in sync, and may end with what was in flight
		known, another = st.lastOwnTID(), false
	default: // it has not left yet
		known, another = 0, true
	}
	if c.end() <= max(known, m.ledger.current().Told[name], m.ledger.current().Overruled[name]) {
		return false, nil
	}
	own, err := st.holdsMore(ctx, c, keep, known)
	for _, w := range intact {
		if !own || err != nil {
			break
		}
		own, err = st.holdsMore(ctx, c, w, known)
	}
	if !own || err != nil || !another {
		return own, err
	}
	// Where the others were packed since they cannot show what they had. Nothing is missing for certain: so they are
	// served, and this one waits for a person.
	if own, err = st.holdsMore(ctx, c, keep, st.lastOwnTID()); !own && err == nil {
		m.ledger.doubtful[c.s.b] = c.end()
		reason := fmt.Sprintf("backend ends at %s and is either outdated or diverged, "+
			"which cannot be determined because the other backends were packed since; recover it with rollback to overwrite it, "+
			"or restart with -force %s if it is a backup that you want to restore", formatTime(c.end()), name)
		m.cfg.Logger.Warn("backend will not be resynced automatically", "backend", name, "storage", c.s.storage.Name(), "reason", reason)
		c.s.b.setReason(reason)
	}
	return own, err
}

// continues tells whether c, which the record does not know by this name, is a copy of this
// database that goes on where the log was noted last, and keep lacks that.
func (st *startup) continues(ctx context.Context, c, keep candidate) (bool, error) {
	m := st.m
	record, name := m.ledger.current(), c.name()
	if c.end() > max(record.Told[name], record.Overruled[name]) && !slices.Contains(record.Disabled, name) { // else it was told, or decided
		if meant, err := st.isIntendedDatabase(ctx, c, keep); meant || err != nil {
			return meant, err
		}
	}
	if m.ledger.current().Last == nil || c.end() <= m.ledger.current().Last.TID {
		return false, nil
	}
	own, err := onWorker(ctx, m, "inspect", c.s, func(ctx context.Context) (*Landmark, error) {
		return landmarkAt(ctx, c.s.timed, m.ledger.current().Last.TID)
	})
	if err != nil || own == nil || own.Digest != m.ledger.current().Last.Digest {
		return false, err
	}
	return st.holdsMore(ctx, c, keep, st.lastOwnTID())
}

// isIntendedDatabase tells whether c, which the record does not know, holds another database, while the mirror's
// is empty, or has one transaction, as a first client makes it: somebody has tried the mirror out, and then named
// the file that it is for. To go on with the empty one would show a site without its content.
func (st *startup) isIntendedDatabase(ctx context.Context, c, keep candidate) (bool, error) {
	if c.last == nil || keep.last == nil {
		return c.last != nil, nil
	}
	first, err := onWorker(ctx, st.m, "inspect", keep.s, func(ctx context.Context) (TID, error) {
		tid, _, err := compare.FirstFrom(ctx, keep.s.timed, 1, keep.end())
		return tid, err
	})
	if err != nil || first != keep.end() {
		return false, err
	}
	return onWorker(ctx, st.m, "inspect", c.s, func(ctx context.Context) (bool, error) {
		same, err := landmarkAt(ctx, c.s.timed, keep.end())
		return same == nil, err
	})
}

// adoptLog makes the log of keep the log.
func (st *startup) adoptLog(ctx context.Context, next *Membership, intact []candidate, keep candidate) error {
	var behind []string
	for _, c := range intact {
		if c.s == keep.s {
			continue
		}
		near, err := st.inFlight(ctx, c, keep)
		if err != nil {
			return err
		}
		if near {
			continue // it is rolled forward
		}
		if same, err := st.differsOnlyByPack(ctx, c, keep); err != nil {
			return err
		} else if same {
			next.recordExternalPack(keep.end())
			continue
		}
		behind = append(behind, c.name())
		if l := st.m.ledger.current().Last; l != nil { // the recovery knows it again, though a pack of keep may have left nothing in common
			if next.Held == nil {
				next.Held = make(map[string]*Landmark)
			}
			next.Held[c.name()] = l
		}
		st.exclude(next, c, fmt.Sprintf("needs a resync: missing transactions written to %s while the mirror was down", keep.name()))
	}
	if len(behind) > 0 || uint64(keep.end()) > st.m.tids.mark.Load() {
		st.m.cfg.Logger.Warn("backend has transactions written outside the mirror; adopting its log",
			"backend", keep.name(), "storage", keep.s.storage.Name(), "last", formatTime(keep.end()), "behind", behind)
		next.Reason += fmt.Sprintf("; adopted transactions written to %s outside the mirror, up to %s", keep.name(), formatTime(keep.end()))
	}
	if next.GivenUp != nil && next.GivenUp.After != keep.end() {
		next.GivenUp = nil
	}
	return st.recordLandmarks(ctx, next, intact, keep)
}

// recordLandmarks notes in next what a whole copy holds: of the last transactions only one that
// all in sync hold, as what some of them lack, or may lack, was perhaps never acknowledged.
func (st *startup) recordLandmarks(ctx context.Context, next *Membership, intact []candidate, keep candidate) error {
	m := st.m
	if l := m.ledger.current().Last; l != nil { // it knows more
		for _, c := range append(intact, keep) {
			if c.last != nil && c.last.TID == l.TID {
				c.last.Before = l.Before
			}
		}
	}
	m.ledger.served = keep.last
	least, n := keep, 0
	for _, c := range intact {
		if !slices.Contains(next.InSync, c.name()) {
			continue
		}
		n++
		if c.end() < least.end() {
			least = c
		}
	}
	if n == len(next.InSync) && least.last != nil {
		next.Last = least.last
	}
	if keep.last == nil {
		return nil
	}
	first, err := onWorker(ctx, m, "inspect", keep.s, func(ctx context.Context) (TID, error) {
		tid, _, err := compare.FirstFrom(ctx, keep.s.timed, 1, keep.end())
		return tid, err
	})
	if err != nil || next.First != nil && next.First.TID <= first {
		return err
	}
	next.First, err = onWorker(ctx, m, "inspect", keep.s, func(ctx context.Context) (*Landmark, error) {
		return landmarkAt(ctx, keep.s.timed, first)
	})
	return err
}

// inFlight tells whether c ends with a transaction that keep still has, and lacks no more
// than what may have been in flight.
func (st *startup) inFlight(ctx context.Context, c, keep candidate) (bool, error) {
	return onWorker(ctx, st.m, "compare", keep.s, func(ctx context.Context) (bool, error) {
		if c.last != nil {
			own, err := landmarkAt(ctx, keep.s.timed, c.end())
			if err != nil || own == nil || c.end() > st.m.ledger.current().PackHorizon && own.Digest != c.last.Digest { // packed away
				return false, err
			}
		}
		n := 0
		for _, err := range keep.s.timed.Iterate(ctx, c.end()+1, MaxTID) {
			if n++; err != nil || n > limits.PipelineDepth {
				return false, err
			}
		}
		return true, nil
	})
}

// Copies that end with the same transaction, of which one does not have all records any more.
// As somebody empties a folder, one transaction may change the folder and, for the last time,
// what was in it. A pack of one copy alone then drops a part of its last transaction: the copies
// are as whole as before (K7), though their ends are not equal by content.

// differsOnlyByPack tells whether c and keep end with the same transaction, but for records that one of
// them has dropped.
func (st *startup) differsOnlyByPack(ctx context.Context, c, keep candidate) (bool, error) {
	if c.last == nil || keep.last == nil || c.end() != keep.end() || c.last.Digest == keep.last.Digest {
		return false, nil
	}
	return onWorker(ctx, st.m, "compare", keep.s, func(ctx context.Context) (bool, error) {
		return compare.SameAt(ctx, c.s.timed, keep.s.timed, c.end())
	})
}

// recordExternalPack notes that copies were packed up to a transaction, not by the mirror. All count
// as unpacked until its next pack, so that nobody is blamed for what only some have dropped: those that
// are out as well, which may have been packed like that, too, and are to come back.
func (m *Membership) recordExternalPack(through TID) {
	m.PackHorizon = max(m.PackHorizon, through)
	m.Unpacked = slices.Sorted(slices.Values(m.Members))
}

// A refused start. Who reads it was perhaps woken by it: it names each copy, how it ends, how
// much it holds and what only it has, then what to type, and what that would cost. Nothing
// is changed by a start that is refused.

const (
	// describeTimeout bounds the time spent on finding out what only one copy holds.
	describeTimeout = 10 * time.Second
	// rollbackHint says what becomes of the transactions that an operator gives up.
	rollbackHint = "Transactions that only other backends hold are rolled back when those backends are recovered, " +
		"and saved in a file next to their storage; a backend behind a ZEO server keeps them and stays out of the mirror"
)

// refuse refuses a start for which too little is there: it says of each backend what it
// lacks.
func (st *startup) refuse(ctx context.Context, cause error) error {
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
		e.Backends[name] = b.describeStanding()
		if held[name] != "" {
			e.Backends[name] += "; " + held[name]
		}
	}
	e.Hint = "Bring back an in-sync backend: check that its disk is mounted and its server is running."
	if l := m.ledger.current().Last; l != nil {
		e.Hint += fmt.Sprintf(" Clients have seen transactions up to at least %s.", formatTime(l.TID))
	}
	if len(copies) > 0 {
		best := slices.MaxFunc(copies, func(a, b candidate) int {
			return cmp.Or(cmp.Compare(a.end(), b.end()), cmp.Compare(st.rank(a), st.rank(b)))
		})
		e.Hint += fmt.Sprintf("\nTo continue without it, start once with -force %s (Config.Force), the most recent available backend: "+
			"clients lose all transactions that it is missing.\n%s", best.name(), rollbackHint)
	}
	return e
}

// rank ranks copies that end alike by what is known of them: one that is damaged comes last,
// and first one that is in sync by the record and whole.
func (st *startup) rank(c candidate) int {
	b, name := c.s.b, c.name()
	switch {
	case slices.Contains(st.m.ledger.current().Damaged, name) || b.lacksBlobs(st.m.ledger.current()):
		return 0
	case slices.Contains(st.m.ledger.current().InSync, name) && !b.identityChanged() && b.bareReason() == notOpened:
		return 2
	}
	return 1
}

// describeStanding says how the record and the world see b.
func (b *backend) describeStanding() string {
	m := b.m
	snap, reason := b.snapshot(), b.bareReason()
	s, role := snap.session, snap.role.Actual
	inSync := slices.Contains(m.ledger.current().InSync, b.cfg.Name)
	switch {
	case role != RoleFull && inSync:
		return fmt.Sprintf("recorded as in sync, but now configured as %v", role)
	case role != RoleFull:
		return fmt.Sprintf("%v, so not in sync and possibly missing acknowledged transactions", role)
	case inSync && b.identityChanged():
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

// refuseDiverged refuses a start because each of several copies has something of its own.
func (st *startup) refuseDiverged(ctx context.Context, copies []candidate) error {
	e := &StartError{Membership: *st.m.ledger.current(), Backends: make(map[string]string),
		why: "each backend holds transactions that another is missing; an operator must choose one"}
	ctx, cancel := context.WithTimeout(ctx, describeTimeout)
	defer cancel()
	for _, c := range copies {
		e.Backends[c.name()] = st.describe(ctx, c, copies)
	}
	e.Hint = fmt.Sprintf("No backend was changed. Start once with %s (Config.Force) to continue with that backend's log.\n%s", forceChoices(copies), rollbackHint)
	return e
}

// refuseFirst refuses a first start: the record knows nothing yet of any copy.
func (st *startup) refuseFirst(ctx context.Context, why string, cause error) error {
	e := &StartError{Membership: *st.m.ledger.current(), Backends: make(map[string]string), why: why, cause: cause}
	held, copies := st.describeAll(ctx)
	for _, b := range st.m.full() {
		e.Backends[b.cfg.Name] = cmp.Or(held[b.cfg.Name], "failed: "+b.bareReason())
	}
	if len(copies) > 0 {
		e.Hint = fmt.Sprintf("Start once with %s (Config.Force) to start from that backend.\nThe other backends lose nothing: "+
			"a copy of the same database is resynced, and transactions that only it holds are saved in a file next to it; "+
			"a different database is left unchanged and stays out of the mirror", forceChoices(copies))
	}
	return e
}

// forceChoices names copies as one types them.
func forceChoices(copies []candidate) string {
	names := make([]string, len(copies))
	for i, c := range copies {
		names[i] = "-force " + c.name()
	}
	slices.Sort(names)
	return strings.Join(names, " or ")
}

// describeAll describes the copies that can be read, by the names of their backends. It also
// returns those that are not empty.
func (st *startup) describeAll(ctx context.Context) (texts map[string]string, filled []candidate) {
	ctx, cancel := context.WithTimeout(ctx, describeTimeout)
	defer cancel()
	var copies []candidate
	for _, snap := range st.m.snapshots() {
		if s := snap.session; snap.connected() {
			if last, err := lastOf(ctx, s); err == nil {
				copies = append(copies, candidate{s: s, last: last})
			}
		}
	}
	texts = make(map[string]string)
	for _, c := range copies {
		texts[c.name()] = st.describe(ctx, c, copies)
	}
	return texts, slices.DeleteFunc(copies, func(c candidate) bool { return c.last == nil })
}

// describe says where a copy is, how it ends, and what only it holds.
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
		found, err := compare.LastCommon(ctx, c.s.timed, o.s.timed, MaxTID, false)
		switch {
		case err != nil:
			text += fmt.Sprintf("; comparison with %s timed out", o.name())
		case found.Shared == 0:
			text += fmt.Sprintf("; it has nothing in common with %s", o.name())
		case found.Extra == 0:
			text += fmt.Sprintf("; %s holds all of it", o.name())
		default:
			text += fmt.Sprintf("; %d of them, starting %s, are not on %s", found.Extra, formatTime(found.First), o.name())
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
