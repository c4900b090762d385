package raidstorage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/call/limits"
	"github.com/zeoraid/raidstorage/internal/mirror/allocate"
	"github.com/zeoraid/raidstorage/internal/mirror/roster"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/storage"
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
//     and the selected log lacks those transactions, or if a local follower is ahead (startup_followers.go).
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

// isUnrecorded reports whether the record knows nothing about the data under the name of c.
func (c candidate) isUnrecorded() bool {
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
					c.invalid, err = record.endsEarly(ctx, s.storage, c.end(), closedAt)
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
	if slices.ContainsFunc(in, func(c candidate) bool { return c.invalid == "" && !c.s.b.lacksBlobs() }) {
		for i, c := range in {
			if c.invalid == "" && c.s.b.lacksBlobs() {
				in[i].invalid = blobDirReplaced
			}
		}
	}
	intact := slices.DeleteFunc(slices.Clone(in), func(c candidate) bool { return c.invalid != "" })
	for _, c := range in {
		if c.invalid == "" {
			continue
		}
		m.cfg.Logger.Warn("in-sync backend failed startup validation", "backend", c.name(),
			"location", c.s.storage.Name(), "reason", c.invalid)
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
		if _, mayBeForeign := m.ledger.mayBeForeign[c.s.b]; !mayBeForeign && c.invalid != blobDirReplaced && c.end() > c.entry().Told {
			m.ledger.seen[c.s.b] = c.end() // all of its log is accounted for
		}
	}
	ahead, err := st.followersAhead(ctx, keep)
	if err != nil {
		return err
	}
	if len(ahead) > 0 {
		return st.refuseDiverged(ctx, slices.Concat(intact, out, ahead))
	}
	intact, err = st.vetRewritten(ctx, next, intact)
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
	if c.s.b.identityChanged() || c.isUnrecorded() {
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
		m.ledger.mayBeForeign[c.s.b] = c.end()
		cause := fmt.Errorf("backend ends at %s and is %w, "+
			"which cannot be determined because the other backends were packed since; recover it with rollback to overwrite it, "+
			"or restart with -force %s if it is a backup that you want to restore",
			formatTime(c.end()), errMayHaveDiverged, m.forceName(name))
		m.cfg.Logger.Warn("backend will not be resynced automatically", "backend", name,
			"location", c.s.storage.Name(), "reason", cause.Error())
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
		otherPython := HoldsPython2(c.s.storage) && holdsPython3(keep.s.storage) ||
			staysPython2(c.s.storage) && !HoldsPython2(keep.s.storage)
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
			"backend", keep.name(), "location", keep.s.storage.Name(), "last", formatTime(keep.end()), "behind", behind)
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
		_, mayBeForeign := st.m.ledger.mayBeForeign[c.s.b]
		isBehind := c.end() != 0 && c.end() < keep.end()
		if !isBehind || c.s.hold() != nil || mayBeForeign || e.New {
			continue
		}
		horizon, err := st.packedTo(ctx, c)
		if err == nil && next.rewound(c.end(), horizon, keep.end()) && !st.writtenWithoutChecksums(ctx, keep, c.end()) {
			e.Overwrite(c.end())
		}
	}
}

// writtenWithoutChecksums reports whether c would store checksums, and has none for its last
// transaction and for the one that follows after.
func (st *startup) writtenWithoutChecksums(ctx context.Context, c candidate, after TID) bool {
	prover, err := Can[storage.Prover](c.s.storage)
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

// Each file appends its own covering transaction (see compare.Covered), with the same late tid however long
// its log is. Startup therefore judges such a log by the transaction before it. Otherwise an outdated
// backend would pass for a complete one, or for the newest.

// coveredBy returns the predecessor of last, the last transaction of s, if last is a covering transaction.
// Otherwise it returns nil.
func coveredBy(ctx context.Context, s *session, last *Landmark) (*Landmark, error) {
	if last == nil || len(last.OIDs) > 0 {
		return nil, nil
	}
	tid, err := compare.Covered(ctx, s.storage, last.TID)
	if err != nil {
		return nil, err
	}
	return landmarkAt(ctx, s.storage, tid)
}

// withoutCovering returns c as it was before its covering transaction, if it ends with one.
func (c candidate) withoutCovering() candidate {
	c.last = cmp.Or(c.covered, c.last)
	return c
}

// longestLog returns the candidate whose data ends last.
func longestLog(all []candidate) candidate {
	return slices.MaxFunc(all, func(a, b candidate) int {
		return cmp.Or(cmp.Compare(a.withoutCovering().end(), b.withoutCovering().end()), cmp.Compare(a.end(), b.end()))
	})
}

// ignoreEarlyCoverings removes from the candidates each covering transaction that keep does not have in
// the same place. Their recoveries truncate it.
func (st *startup) ignoreEarlyCoverings(ctx context.Context, all []candidate, keep candidate) error {
	for i, c := range all {
		if c.covered == nil || c.s == keep.s {
			continue
		}
		var covered TID
		if keep.end() >= c.end() {
			var err error
			covered, err = onWorker(ctx, st.m, "compare", keep.s, func(ctx context.Context) (TID, error) {
				return compare.Covered(ctx, keep.s.storage, c.end())
			})
			if err != nil {
				return err
			}
		}
		if covered != c.covered.TID {
			all[i] = c.withoutCovering()
			all[i].coveredEarly = true
		}
	}
	return nil
}
