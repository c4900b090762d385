package raidstorage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/deadline"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/mirror/allocate"
	"github.com/zeoraid/raidstorage/internal/mirror/compare"
	"github.com/zeoraid/raidstorage/internal/mirror/limits"
	"github.com/zeoraid/raidstorage/internal/mirror/roster"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
)

// This file selects the authoritative log at startup (rules S8-S11). The storages may have changed
// since the membership record was written: a disk is not mounted, a backup was restored, or a file
// was served on its own for a while. Before anything is written or served:
//
//  1. In-sync backends that fail validation leave the in-sync set. If too few remain, the start
//     is refused.
//  2. The longest of the valid logs is selected, whatever program wrote it, provided that the
//     others are prefixes of it. Those that lack more than can have been in flight are recovered.
//  3. If two logs have diverged, the start is refused, and an operator chooses with Force.
//  4. The same applies if another program has written to a backend since it left the in-sync set,
//     and the selected log lacks those transactions.
//  5. A log that another program has rewritten is compared whole, or left to a recovery (rewritten.go).
//
// A refused start changes nothing.

// candidate describes one backend's log at startup.
type candidate struct {
	s       *session
	last    *Landmark // its last transaction, or nil if it is empty
	invalid string    // why it failed validation, or empty

	covered      *Landmark // see coveredBy
	coveredEarly bool      // a covering transaction follows last; see ignoreEarlyCoverings
}

func (c candidate) name() string { return c.s.b.cfg.Name }

func (c candidate) entry() roster.Entry { return c.s.b.entry() }

// isStranger reports whether the record knows nothing about the data under the name of c.
func (c candidate) isStranger() bool {
	return !c.s.m.membership().Backends.Has(c.name()) || c.entry().New
}

func (c candidate) end() TID {
	if c.last == nil {
		return 0
	}
	return c.last.TID
}

// inspect reads the tails of the open full backends, concurrently. It returns those named in inSync,
// which it also validates, and the others.
func (st *startup) inspect(ctx context.Context, inSync []string) (in, out []candidate) {
	m, closedAt, record := st.m, st.m.ledger.closedAt, st.m.membership()
	full := m.full()
	found := make([]*candidate, len(full))
	var group sync.WaitGroup
	for i, b := range full {
		s := b.snapshot().session
		if s == nil || s.dead.Load() {
			continue
		}
		counts := slices.Contains(inSync, b.cfg.Name)
		group.Go(func() {
			c, err := onWorker(ctx, m, "inspect", s, func(ctx context.Context) (c candidate, err error) {
				c.s = s
				if c.last, err = lastOf(ctx, s); err == nil {
					c.covered, err = coveredBy(ctx, s, c.last)
				}
				if err == nil && counts {
					c.invalid, err = record.lacks(ctx, s.storage, record.Last)
				}
				if err == nil && counts && c.invalid == "" {
					c.invalid, err = record.endsEarly(ctx, c, closedAt)
				}
				return c, err
			})
			if err == nil { // otherwise onWorker has reported the fault
				found[i] = &c
			}
		})
	}
	group.Wait()
	for _, c := range found {
		switch {
		case c == nil:
		case slices.Contains(inSync, c.name()):
			in = append(in, *c)
		default:
			out = append(out, *c)
		}
	}
	return in, out
}

// lastOf returns the last transaction of s, or nil if s is empty.
func lastOf(ctx context.Context, s *session) (*Landmark, error) {
	end, err := s.storage.LastTID(ctx)
	if err != nil {
		return nil, err
	}
	last, err := landmarkAt(ctx, s.storage, end)
	if err == nil && end != 0 && last == nil {
		err = lastTxnNotFound(s.storage, end)
	}
	return last, err
}

// selectLog removes from the in-sync set of next the backends that fail validation or are too far behind. A
// *StartError means that an operator must choose.
func (st *startup) selectLog(ctx context.Context, next *membership) error {
	m := st.m
	in, out := st.inspect(ctx, next.Backends.InSync())
	if err := ctx.Err(); err != nil {
		return err
	}
	if slices.ContainsFunc(in, func(c candidate) bool { return c.invalid == "" && !c.s.b.missesBlobs() }) {
		for i, c := range in {
			if c.invalid == "" && c.s.b.missesBlobs() {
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
	if need := st.floor(next.Backends.InSync()); next.Backends.CountInSync() < need || len(intact) == 0 {
		return st.refuse(ctx, &UnavailableError{InSync: len(intact), Need: need})
	}
	keep := longestLog(intact)
	if err := cmp.Or(st.ignoreEarlyCoverings(ctx, intact, keep), st.ignoreEarlyCoverings(ctx, out, keep)); err != nil {
		return err
	}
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
		if _, doubtful := m.ledger.doubtful[c.s.b]; !doubtful && c.invalid != blobDirReplaced && c.end() > c.entry().Told {
			m.ledger.seen[c.s.b] = c.end() // all of its log is accounted for
		}
	}
	intact, err := st.vetRewritten(ctx, next, intact)
	if err != nil {
		return err
	}
	return st.adoptLog(ctx, next, intact, longestLog(intact))
}

// exclude removes c from the in-sync set of next.
func (st *startup) exclude(next *membership, c candidate, reason string) {
	next.Backends.Edit(c.name()).InSync = false
	next.Reason += "; " + c.name() + ": " + reason
	if c.invalid != blobDirReplaced {
		st.m.ledger.seen[c.s.b] = c.end()
	}
	c.s.b.setCause(errors.New(reason))
}

// holdsMore reports whether the last transaction of c is missing from the log of keep. A pack of
// keep can explain its absence only if its tid is at most made. A later transaction came from
// another program, and an operator must decide about it.
func (st *startup) holdsMore(ctx context.Context, c, keep candidate, made TID) (bool, error) {
	if c.s == keep.s || c.last == nil {
		return false, nil
	}
	if same, err := st.differsOnlyByPack(ctx, c, keep); same || err != nil {
		return false, err
	}
	return onWorker(ctx, st.m, "compare", keep.s, func(ctx context.Context) (bool, error) {
		lacks, err := st.m.membership().lacks(ctx, keep.s.storage, c.last)
		if lacks != "" || err != nil || c.end() <= made {
			return lacks != "", err
		}
		own, err := landmarkAt(ctx, keep.s.storage, c.end())
		return own == nil, err
	})
}

// lastOwnTID returns the highest tid that this mirror may have committed or packed to.
func (st *startup) lastOwnTID() TID {
	m := st.m
	if m.ledger.closedAt > 0 {
		return max(m.ledger.closedAt, m.membership().PackHorizon)
	}
	return max(m.tids.Inherited(), m.membership().PackHorizon) // after a crash, the checkpoint is seconds old
}

// writtenByOthers reports whether c, which is not in sync, received transactions after it left the
// in-sync set that keep lacks. Extra transactions from before it left were never acknowledged. keep
// may have been packed on its own, so a transaction that any intact backend still has does not
// count.
func (st *startup) writtenByOthers(ctx context.Context, c, keep candidate, intact []candidate) (bool, error) {
	m := st.m
	name, e := c.name(), c.entry()
	if c.s.b.identityChanged() || c.isStranger() {
		return st.continues(ctx, c, keep)
	}
	if st.isRewritten(c) { // its recovery reports how it differs (rule S15)
		if sharesEnd, err := keep.s.hasTID(ctx, c.end()); sharesEnd || err != nil {
			return false, err
		}
	}
	known := e.Left
	if !e.HasLeft { // a record of an earlier version: c left before it was written
		known = TIDFromTime(m.membership().Time) + allocate.TIDStep
	}
	another := e.HasLeft && known == 0 // its earlier contents are unknown; see below
	if held := (*Landmark)(e.Held); held != nil && c.end() <= known && c.end() > 0 {
		lacks, err := onWorker(ctx, m, "inspect", c.s, func(ctx context.Context) (string, error) {
			return m.membership().lacks(ctx, c.s.storage, held)
		})
		if err != nil {
			return false, nil // a fault, but c is not in sync anyway
		}
		if lacks != "" { // not the replica that left, though perhaps an older state of it
			known, another = 0, true
		}
	}
	switch c.invalid {
	case "":
	case blobDirReplaced: // its log was in sync, and may end with transactions that were in flight
		known, another = st.lastOwnTID(), false
	default: // it is only now leaving the in-sync set
		known, another = 0, true
	}
	if c.end() <= max(known, e.Told, e.Overruled) {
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
	// If the others were packed since, they cannot show what they held. Nothing is certainly
	// missing, so serve them, and leave this backend to an operator.
	if own, err = st.holdsMore(ctx, c, keep, st.lastOwnTID()); !own && err == nil {
		m.ledger.doubtful[c.s.b] = c.end()
		cause := fmt.Errorf("backend ends at %s and is %w, "+
			"which cannot be determined because the other backends were packed since; recover it with rollback to overwrite it, "+
			"or restart with -force %s if it is a backup that you want to restore", formatTime(c.end()), errDoubtful, m.forceName(name))
		m.cfg.Logger.Warn("backend will not be resynced automatically", "backend", name, "storage", c.s.storage.Name(), "reason", cause.Error())
		c.s.b.setCause(cause)
	}
	return own, err
}

// continues reports whether c, which the record does not know, must not be ignored: it is the
// intended database, or it extends this one beyond the last checkpoint with transactions that keep
// lacks.
func (st *startup) continues(ctx context.Context, c, keep candidate) (bool, error) {
	m := st.m
	if e := c.entry(); c.end() > max(e.Told, e.Overruled) && !e.Disabled { // not yet reported or overruled
		if meant, err := st.isIntendedDatabase(ctx, c, keep); meant || err != nil {
			return meant, err
		}
	}
	if m.membership().Last == nil || c.end() <= m.membership().Last.TID {
		return false, nil
	}
	own, err := onWorker(ctx, m, "inspect", c.s, func(ctx context.Context) (*Landmark, error) {
		return landmarkAt(ctx, c.s.storage, m.membership().Last.TID)
	})
	if err != nil || own == nil || own.Digest != m.membership().Last.Digest {
		return false, err
	}
	return st.holdsMore(ctx, c, keep, st.lastOwnTID())
}

// isIntendedDatabase reports whether c holds another database while the mirror's is empty or has
// only the transaction that a first client creates. The operator has then probably tried out the
// mirror before adding the real file. Serving the empty database would show a site without its
// content.
func (st *startup) isIntendedDatabase(ctx context.Context, c, keep candidate) (bool, error) {
	if c.last == nil || keep.last == nil {
		return c.last != nil, nil
	}
	first, err := onWorker(ctx, st.m, "inspect", keep.s, func(ctx context.Context) (TID, error) {
		tid, _, err := compare.FirstFrom(ctx, keep.s.storage, 1, keep.end())
		return tid, err
	})
	if err != nil || first != keep.end() {
		return false, err
	}
	return onWorker(ctx, st.m, "inspect", c.s, func(ctx context.Context) (bool, error) {
		same, err := landmarkAt(ctx, c.s.storage, keep.end())
		return same == nil, err
	})
}

// adoptLog makes the log of keep authoritative, and excludes the backends that are too far behind
// it.
func (st *startup) adoptLog(ctx context.Context, next *membership, intact []candidate, keep candidate) error {
	var behind []string
	for _, c := range intact {
		if c.s == keep.s {
			continue
		}
		near, err := st.inFlight(ctx, c, keep)
		if err != nil {
			return err
		}
		otherPython := HoldsPython2(c.s.storage) && holdsPython3(keep.s.storage) || staysPython2(c.s.storage) && !HoldsPython2(keep.s.storage)
		converted := c.last != nil && c.end() != keep.end() && otherPython
		heldBehind := c.end() != keep.end() && c.s.hold() != nil // rule O4
		if near && !converted && !c.coveredEarly && !heldBehind {
			continue // resolve rolls it forward
		}
		if same, err := st.differsOnlyByPack(ctx, c, keep); err != nil {
			return err
		} else if same {
			next.recordExternalPack(keep.end())
			continue
		}
		behind = append(behind, c.name())
		if l := st.m.membership().Last; l != nil { // lets the recovery recognize c even if a pack of keep left nothing in common
			next.Backends.Edit(c.name()).Held = (*roster.Landmark)(l)
		}
		st.exclude(next, c, fmt.Sprintf("needs a resync: missing transactions written to %s while the mirror was down", keep.name()))
	}
	if len(behind) > 0 || !st.mayBeOwn(keep.end()) {
		st.m.cfg.Logger.Warn("backend has transactions written outside the mirror; adopting its log",
			"backend", keep.name(), "storage", keep.s.storage.Name(), "last", formatTime(keep.end()), "behind", behind)
		next.Reason += fmt.Sprintf("; adopted transactions written to %s outside the mirror, up to %s", keep.name(), formatTime(keep.end()))
		st.markRestoredWithRecord(ctx, next, intact, keep)
	}
	if next.GivenUp != nil && next.GivenUp.After != keep.end() {
		next.GivenUp = st.remainderOf(next.GivenUp)
	}
	return st.recordLandmarks(ctx, next, intact, keep)
}

// markRestoredWithRecord marks the backends in all that end before keep as overwritten, if the record
// has been restored together with them. The record then calls them complete, and keep looks as if
// another program had written to it (rule S9). Only the checksums of a mirror's commits tell the two apart.
func (st *startup) markRestoredWithRecord(ctx context.Context, next *membership, all []candidate, keep candidate) {
	for _, c := range all {
		e := next.Backends.Edit(c.name())
		_, doubtful := st.m.ledger.doubtful[c.s.b]
		isBehind := c.end() != 0 && c.end() < keep.end()
		if !isBehind || c.s.hold() != nil || doubtful || e.New {
			continue
		}
		horizon, err := st.packedTo(ctx, c)
		if err == nil && next.rewound(c.end(), horizon, keep.end()) && !st.lacksChecksumsAfter(ctx, keep, c.end()) {
			e.Overwrite(c.end())
		}
	}
}

// lacksChecksumsAfter reports whether c would store checksums, and has none for its last
// transaction and for the one that follows after.
func (st *startup) lacksChecksumsAfter(ctx context.Context, c candidate, after TID) bool {
	prover, err := Can[Prover](c.s.storage)
	if err != nil {
		return false
	}
	without, _ := onWorker(ctx, st.m, "inspect", c.s, func(ctx context.Context) (bool, error) {
		first, _, err := compare.FirstFrom(ctx, c.s.storage, after+1, c.end())
		for _, tid := range []TID{first, c.end()} {
			if proof, failed := prover.Prove(ctx, tid, nil); failed != nil || proof != ProofNone {
				return false, err
			}
		}
		return true, err
	})
	return without
}

// recentTerms is how many preceding terms mayBeOwn considers, because takeovers can fail.
const recentTerms = 8

// mayBeOwn reports whether this mirror may have committed tid, the end of a log. A leader exceeds its
// reservation while the membership store is unavailable (rule H15). Unless it has shut down cleanly
// since, only the term in the tid shows that.
func (st *startup) mayBeOwn(tid TID) bool {
	m := st.m
	if tid <= max(m.tids.Inherited(), m.ledger.closedAt) {
		return true
	}
	term, clustered := termOf(m.ledger.register)
	return clustered && m.ledger.closedAt == 0 && (term.Term()-1-uint64(tid))%(1<<allocate.TermBits) < recentTerms
}

// recordLandmarks sets next.First and next.Last. Last must be a transaction that all in-sync
// backends hold, because one that any of them may lack was perhaps never acknowledged.
func (st *startup) recordLandmarks(ctx context.Context, next *membership, intact []candidate, keep candidate) error {
	m := st.m
	if l := m.membership().Last; l != nil { // the recorded landmark also knows its predecessor
		for _, c := range append(intact, keep) {
			if c.last != nil && c.last.TID == l.TID {
				c.last.Before = l.Before
			}
		}
	}
	m.ledger.served = keep.last
	least, n := keep, 0
	for _, c := range intact {
		if !next.Backends.IsInSync(c.name()) {
			continue
		}
		n++
		if c.end() < least.end() {
			least = c
		}
	}
	if n == next.Backends.CountInSync() && least.last != nil {
		next.Last = least.last
	}
	if keep.last == nil {
		return nil
	}
	first, err := onWorker(ctx, m, "inspect", keep.s, func(ctx context.Context) (TID, error) {
		tid, _, err := compare.FirstFrom(ctx, keep.s.storage, 1, keep.end())
		return tid, err
	})
	if err != nil || next.First != nil && next.First.TID <= first {
		return err
	}
	next.First, err = onWorker(ctx, m, "inspect", keep.s, func(ctx context.Context) (*Landmark, error) {
		return landmarkAt(ctx, keep.s.storage, first)
	})
	return err
}

// inFlight reports whether c ends with a transaction that keep still has, and lacks no more
// transactions than can have been in flight.
func (st *startup) inFlight(ctx context.Context, c, keep candidate) (bool, error) {
	return onWorker(ctx, st.m, "compare", keep.s, func(ctx context.Context) (bool, error) {
		if c.last != nil {
			own, err := landmarkAt(ctx, keep.s.storage, c.end())
			if err != nil || own == nil || c.end() > st.m.membership().PackHorizon && own.Digest != c.last.Digest { // packed away
				return false, err
			}
		}
		n := 0
		for _, err := range keep.s.storage.Iterate(loadhint.HeadersOnly(ctx), c.end()+1, MaxTID) {
			if n++; err != nil || n > limits.PipelineDepth {
				return false, err
			}
		}
		return true, nil
	})
}

// differsOnlyByPack reports whether c and keep end with the same transaction, except for records
// that a pack removed from one of them. One transaction can both unlink objects and modify them, as
// when a folder is emptied. A pack of a single backend then removes part of its last transaction,
// yet the backend is still complete (rule K7).
func (st *startup) differsOnlyByPack(ctx context.Context, c, keep candidate) (bool, error) {
	if c.last == nil || keep.last == nil || c.end() != keep.end() || c.last.Digest == keep.last.Digest {
		return false, nil
	}
	return onWorker(ctx, st.m, "compare", keep.s, func(ctx context.Context) (bool, error) {
		return compare.SameAt(ctx, c.s.storage, keep.s.storage, c.end())
	})
}

// A refused start may be read during an outage. Its error describes each backend, where its log
// ends and what only it holds, and then gives the command to run and what that would discard.

const (
	// describeTimeout limits the time spent on describing the backends.
	describeTimeout = 10 * time.Second
	// rollbackHint explains what happens to the transactions that an operator discards.
	rollbackHint = "Transactions that only other backends hold are rolled back when those backends are recovered, " +
		"and saved in a file next to their storage; a backend behind a ZEO server keeps them and stays out of the mirror"
)

// refuse returns the error for a start with too few usable backends.
func (st *startup) refuse(ctx context.Context, cause error) error {
	m := st.m
	if err := ctx.Err(); err != nil {
		return err
	}
	e := &StartError{Membership: m.membership().stored(), Backends: make(map[string]string), why: cause.Error(), cause: st.withLockError(cause)}
	if few, ok := errors.AsType[*UnavailableError](cause); ok && few.Need > 0 { // the details are given per backend
		e.why = (&UnavailableError{InSync: few.InSync, Need: few.Need}).Error()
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
	e.Hint = "Bring back an in-sync backend: check that its disk is mounted and its server is running."
	if i := slices.IndexFunc(m.backends, (*backend).obstructed); i >= 0 {
		e.Hint = fmt.Sprintf("The error of backend %s is not damage: check the permissions of its files, that its disk is writable and "+
			"has free space, and the limit on open files.", m.backends[i].cfg.Name)
		copies = slices.DeleteFunc(copies, func(c candidate) bool { return st.rank(c) < 2 }) // forcing these would lose data (rule D5)
	}
	if hint := st.slowHint(func(b *backend) bool { return b.namedInSync() }); hint != "" {
		e.Hint, copies = hint, nil
	}
	if l := m.membership().Last; l != nil {
		e.Hint += fmt.Sprintf(" Clients have seen transactions up to at least %s.", formatTime(l.TID))
	}
	if hint := st.salvageHint((*backend).namedInSync); hint != "" {
		e.Hint += "\n" + hint
	}
	if len(copies) > 0 {
		best := slices.MaxFunc(copies, func(a, b candidate) int {
			return cmp.Or(cmp.Compare(a.end(), b.end()), cmp.Compare(st.rank(a), st.rank(b)))
		})
		return e.offerLoss("\nTo continue without it, start once with -force %s (Config.Force), the most recent available backend: "+
			"clients lose all transactions that it is missing.%s\n%s", st.m.forceName(best.name()), st.unfinishedCopyHint(ctx, best), rollbackHint)
	}
	return e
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

// salvageHint returns the hint for a start in which one of the backends that matter has a bad sector, or "".
func (st *startup) salvageHint(matters func(*backend) bool) string {
	for _, snap := range st.m.snapshots() {
		if read, ok := errors.AsType[*fs.PathError](snap.cause); ok && read.Op == "read" && osfile.IsBadSector(read) && matters(snap.backend) {
			return fmt.Sprintf("The disk of backend %s cannot read a part of its file. If no other backend or backup has that data, keep the file, "+
				"and replace it with the copy that this command writes: %s", snap.name, cmdline.Salvage("recover", read.Path))
		}
	}
	return ""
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
	case e.Damaged || b.missesBlobs():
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
	case inSync && b.identityChanged():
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
	return fmt.Sprintf("reachable, but not in sync and possibly missing acknowledged transactions (membership record: %s)", m.membership().Reason)
}

// refuseDiverged returns the error for a start with diverged logs.
func (st *startup) refuseDiverged(ctx context.Context, copies []candidate) error {
	e := &StartError{Membership: st.m.membership().stored(), Backends: make(map[string]string),
		why: "each backend holds transactions that another is missing; an operator must choose one"}
	ctx, cancel := context.WithTimeout(ctx, describeTimeout)
	defer cancel()
	for _, c := range copies {
		e.Backends[c.name()] = st.describe(ctx, c, copies)
	}
	e.Hint = "No backend was changed."
	return e.offerLoss(" Start once with %s (Config.Force) to continue with that backend's log.\n%s", st.forceChoices(copies), rollbackHint)
}

// refuseFirst returns the error for a refused first start, when there is no record.
func (st *startup) refuseFirst(ctx context.Context, why string, cause error) error {
	e := &StartError{Membership: st.m.membership().stored(), Backends: make(map[string]string), why: why, cause: st.withLockError(cause)}
	held, copies := st.describeAll(ctx)
	for _, b := range st.m.full() {
		e.Backends[b.cfg.Name] = cmp.Or(held[b.cfg.Name], "failed: "+b.bareReason())
	}
	if e.Hint = st.slowHint(func(*backend) bool { return true }); e.Hint == "" && len(copies) > 0 {
		e.Forcible = true
		e.Hint = fmt.Sprintf("Start once with %s (Config.Force) to start from that backend.\nThe other backends lose nothing: "+
			"a copy of the same database is resynced, and transactions that only it holds are saved in a file next to it; "+
			"a different database is left unchanged and stays out of the mirror", st.forceChoices(copies))
	}
	e.Hint = strings.TrimSpace(st.salvageHint(func(*backend) bool { return true }) + "\n" + e.Hint)
	return e
}

// withLockError adds to cause, which may be nil, the error of a backend whose file another process has open.
func (st *startup) withLockError(cause error) error {
	for _, b := range st.m.full() {
		if locked, ok := errors.AsType[lockedFile](b.snapshot().cause); ok {
			return errors.Join(cause, locked)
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
			// Only silence counts here, because a hint that overlooks a backend recommends an older one.
			last, err := deadline.Call(ctx, deadline.Policy{Timeout: describeTimeout}, func(ctx context.Context) (*Landmark, error) { return lastOf(ctx, s) })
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
			text += fmt.Sprintf("; %d of them, starting %s, are not on %s", found.Extra, formatTime(found.First), o.name())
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
