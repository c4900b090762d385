package raidstorage

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/mirror/roster"
	"github.com/zeoraid/raidstorage/internal/mirror/verify"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/generations"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/logcopy"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
)

// A restore, or the acceptance of a rewritten log, can change data under the same tids. Each begins a generation (rule S16), in
// the same update of the membership record that chooses the log. The backups then write a new base, and the other
// backends have their blobs compared (recovery_compare.go, checkBlobsAlike).

// Generation implements [generations.Reporter].
func (h healthMonitor) Generation() generations.Generation {
	g := h.m.membership().Generation
	return generations.Generation{ID: g.ID, Blobs: g.Blobs}
}

// beginGeneration begins a generation for a log that ends at end.
func (m *membership) beginGeneration(origin opening.Origin, end TID) {
	g := &m.Generation
	g.ID = rand.Text()
	switch {
	case origin.Served:
	case origin.Archived && origin.Blobs == g.Blobs:
		g.Replaced = end // a released version may have archived other blobs than the backends have
	default:
		g.Blobs, g.Replaced, g.Foreign = g.ID, end, end
		m.Backends.EditAll(func(e *roster.Entry) { e.HasCurrentBlobs = false })
	}
}

// generationNote names a copy of the generation that releases 0.8.0 and 0.9.0 have stored, because earlier ones drop it
// from the record.
const generationNote = "generation"

type notedGeneration struct {
	Mirror     string             `json:"mirror"`
	Generation generations.Record `json:"generation"`
}

// inheritGeneration gives a record without a generation the last one that its mirror had.
func (l *ledger) inheritGeneration(ctx context.Context, record *Membership) {
	book, ok := l.m.Notebook()
	if !ok || record.Epoch == 0 || record.Generation.ID != "" {
		return
	}
	policy := deadline.Policy{Timeout: l.m.tunables().Timeouts.Register}
	text, err := deadline.Call(ctx, policy, func(ctx context.Context) (json.RawMessage, error) {
		return book.ReadNote(ctx, generationNote)
	})
	var noted notedGeneration
	if err == nil && text != nil {
		err = json.Unmarshal(text, &noted)
	}
	switch {
	case err != nil:
		l.m.cfg.Logger.Warn("cannot read the copy of the mirror's generation", "err", err)
	case noted.Mirror == record.Mirror:
		record.Generation = noted.Generation
	}
}

// A backend whose blobs could not be made equal to those of a new generation joins nevertheless. It has a warning until a
// verification or a full recovery has compared them.

const warningBlobsUncompared = "blobs-uncompared"

// noteIncomparable logs that s or source cannot describe its blobs, as a ZEO server cannot. It reports whether
// there are known to be any.
func (s *session) noteIncomparable(ctx context.Context, source *session, through TID) (hasBlobs bool) {
	hasBlobs = compare.HasBlobs(ctx, source.storage, through) || compare.HasBlobs(ctx, s.storage, through)
	isUnknown := !s.replica.KeepsSums() && !source.replica.KeepsSums() && s.replica.Supports(reflect.TypeFor[BlobLoader]())
	if hasBlobs || isUnknown {
		s.m.cfg.Logger.Warn("backend joins without a comparison of its blobs, which a restore may have changed",
			"backend", s.Name(), "hint", "run zeoraid verify -blobs")
	}
	return hasBlobs
}

// withoutOldBlobs returns the sessions that are known to have the blobs of this generation.
func (m *Mirror) withoutOldBlobs(sessions []*session) []*session {
	record := m.membership()
	return slices.DeleteFunc(slices.Clone(sessions), func(s *session) bool { return record.Backends.Get(s.Name()).MayHaveOldBlobs })
}

// recordBlobs durably sets the flags MayHaveOldBlobs and HasCurrentBlobs of b. It acquires the commit slot.
func (b *backend) recordBlobs(ctx context.Context, mayBeOld, areCurrent bool) error {
	name := b.cfg.Name
	if e := b.entry(); e.MayHaveOldBlobs == mayBeOld && e.HasCurrentBlobs == areCurrent {
		return nil
	}
	if err := b.m.checkStoreWritable(ctx); err != nil {
		return err
	}
	defer b.updateUnverifiedWarning()
	reason := "compared the blobs of " + name
	if mayBeOld {
		reason = name + " may have outdated blobs"
	}
	return b.updateEntry(ctx, reason, func(e *roster.Entry) { e.MayHaveOldBlobs, e.HasCurrentBlobs = mayBeOld, areCurrent })
}

func (b *backend) updateUnverifiedWarning() {
	snap := b.snapshot()
	if !snap.entry().MayHaveOldBlobs {
		b.m.ClearWarning(warningBlobsUncompared, snap.name)
		return
	}
	command := cmdline.Build("verify", "-blobs")
	if snap.role.Actual != RoleFull { // no verification reads it
		command = cmdline.OnBackend("recover", snap.name, "-full")
	}
	const advice = "keep its files, which may have the only intact copy of a blob, and repair any difference"
	b.m.SetWarning(Warning{Kind: warningBlobsUncompared, Backend: snap.name,
		Message: "the mirror's files were replaced, and this backend may still have other blobs",
		Hint:    advice + "; to compare them, run: " + command})
}

// noteBlobsVerified clears the warnings of the backends whose blobs a verification has found equal.
func (m *Mirror) noteBlobsVerified(ctx context.Context, opts verify.Options, report VerifyReport) {
	differences := report.Findings - report.Repaired - report.Archives.Findings
	if report.LostBlobs != nil {
		differences -= report.LostBlobs.Count
	}
	isComplete := opts.Blobs && !opts.Resumed && len(report.Unread) == 0 // an earlier part may precede the generation
	if !isComplete || differences > 0 || opts.KeepAll {
		return
	}
	isWitness := func(name string) bool { return !m.membership().Backends.Get(name).MayHaveOldBlobs }
	if !slices.ContainsFunc(report.Backends, isWitness) && len(report.LeftOut) > 0 {
		return
	}
	for _, name := range report.Backends {
		if b := m.backendNamed(name); b != nil {
			_ = b.recordBlobs(ctx, false, false) // or the next verification does
		}
	}
}

// beginFirstGeneration begins the generation of a first start with data, which may get the archive of a lost mirror.
func (st *startup) beginFirstGeneration(ctx context.Context, next *membership, log candidate) error {
	next.Generation.Blobs = st.origin.Blobs
	next.beginGeneration(st.origin, log.end())
	if isChosen := len(st.m.cfg.Force) > 0 || st.m.cfg.Restored || len(st.rewritten) > 0; !isChosen {
		next.Generation.Replaced, next.Generation.Foreign = 0, 0 // no backend has authority over the blobs of another
		return nil
	}
	var equal []candidate
	for _, name := range next.Backends.InSync() {
		equal = append(equal, candidate{s: st.m.backendNamed(name).snapshot().session, last: log.last})
	}
	return st.checkBlobsAlike(ctx, next, equal)
}

// haveLostSums reports whether every backend in all has lost its sums since the last start. A person has then replaced their
// files, and no sum is left that could reveal a rewrite. A crash can explain the loss of a log's sums, but not of its blobs' sums.
func (st *startup) haveLostSums(all []candidate) bool {
	crashed := st.m.ledger.closedAt == 0
	isFamiliar := func(c candidate) bool {
		blobsToo, hadNoSums := st.withoutSums[c.s]
		return !hadNoSums || crashed && !blobsToo
	}
	return st.m.membership().Generation.Summed && !slices.ContainsFunc(all, isFamiliar)
}

// Most forced starts follow the loss of a disk or host, and continue with files that the mirror has written. If those
// counted as foreign, their decay would replace intact blobs, and the backups would have no base for hours. They
// therefore do so only if something shows that a person has replaced them.

// beginForcedGeneration begins the generation of a start that is forced to serve in. out are the other open backends.
func (st *startup) beginForcedGeneration(ctx context.Context, next *membership, in, out []candidate) {
	origin, keep := st.origin, longestLog(in)
	if origin.Served || !st.decided {
		isForeign := func(c candidate) bool { return st.hasOtherFiles(c) || st.missedGeneration(c) || st.wasPutBack(ctx, c) }
		conflicts := func(c candidate) bool { return st.hasConflictingSums(ctx, c, keep) }
		origin.Served = !slices.ContainsFunc(in, isForeign) && !slices.ContainsFunc(slices.Concat(in, out), conflicts)
	}
	next.beginGeneration(origin, keep.end())
	next.Backends.Edit(keep.name()).MayHaveOldBlobs = false
}

// hasOtherFiles reports whether the location of c or its sums show that a person has replaced its files.
func (st *startup) hasOtherFiles(c candidate) bool {
	sums := st.coverage[c.s]
	hasMoved := c.s.b.identityChanged() || c.s.b.lacksBlobs()
	hasLostSums := sums.OpenedWithoutBlobSums
	if sums.UncomparedImport {
		hasLostSums = !c.entry().ExpectedImport
	}
	return c.isUnrecorded() || hasMoved || hasLostSums || sums.OpenedWithoutSums || sums.Rewritten
}

// missedGeneration reports whether c may still have the data from before the mirror's files were replaced.
func (st *startup) missedGeneration(c candidate) bool {
	e, replaced := c.entry(), st.m.membership().Generation.Replaced
	isEarlier := replaced != 0 && !e.InSync && c.end() <= max(replaced, e.Overruled)
	return isEarlier || e.MayHaveOldBlobs || e.MissedRewrite
}

// wasPutBack reports whether c lacks a transaction that it has had. A decision may have cut it itself, and a ZEO server
// is judged by its address alone.
func (st *startup) wasPutBack(ctx context.Context, c candidate) bool {
	record := st.m.membership()
	switch {
	case st.decided || st.coverage[c.s].Bytes == 0:
		return false
	case !c.entry().InSync:
		return c.end() < c.entry().Reached
	}
	reason, err := record.lacks(ctx, c.s.storage, record.Last)
	return reason != "" || err != nil
}

// hasConflictingSums looks for a blob for which c, a backend in good standing, has recorded other sums than keep. That shows
// files which have come with their own sums. A comparison that is incomplete shows nothing.
func (st *startup) hasConflictingSums(ctx context.Context, c, keep candidate) bool {
	if st.decided || c.s == keep.s || st.hasOtherFiles(c) || st.missedGeneration(c) {
		return false
	}
	err := compareBlobsBriefly(ctx, c, keep, func(_ compare.BlobID, match compare.BlobMatch) error {
		if match == compare.BlobConflicts {
			return errBlobsDiffer
		}
		return nil
	})
	return errors.Is(err, errBlobsDiffer)
}

// recordSums notes in next which sums the backends have, so that a later start can detect their loss.
func (st *startup) recordSums(next *membership) {
	before, g := st.m.membership().Generation, &next.Generation
	imports := !before.Summed || g.Blobs != before.Blobs
	g.Summed = st.summed
	for s, sums := range st.coverage {
		e := next.Backends.Edit(s.Name())
		isUnchanged := e.ExpectedImport && !sums.OpenedWithoutSums && !sums.Rewritten
		isAccepted := imports && e.InSync
		e.ExpectedImport = sums.UncomparedImport && (isUnchanged || isAccepted)
	}
}

// Backends that begin a generation together have had no recovery to compare their blobs, so the start does.

// maxBlobComparison is about how long that may keep clients waiting, for each backend.
const maxBlobComparison = 5 * time.Second

var (
	errBlobsDiffer  = errors.New("has other contents")
	errTooManyBlobs = errors.New("the blobs take too long to compare")
)

// compareBlobsBriefly calls differs for each blob that c and keep have with different sums.
func compareBlobsBriefly(ctx context.Context, c, keep candidate, differs func(compare.BlobID, compare.BlobMatch) error) error {
	began := time.Now()
	return compare.Blobs(ctx, keep.s.storage, c.s.storage, keep.end(), func(id compare.BlobID, match compare.BlobMatch) error {
		StillOpening(ctx)
		switch {
		case time.Since(began) > maxBlobComparison:
			return errTooManyBlobs
		case match == compare.BlobEqual, match == compare.BlobAbsent: // an absent one is read elsewhere, and then copied (rule V9)
			return nil
		}
		return differs(id, match)
	})
}

// compareBlobs calls compareBlobsBriefly if the generation of next began with foreign files. If c or keep cannot list its
// blobs, and there are any, c gets the flag MayHaveOldBlobs.
func (st *startup) compareBlobs(ctx context.Context, next *membership, c, keep candidate, differs func(compare.BlobID) error) error {
	if isForeign := next.Generation.Blobs == next.Generation.ID; c.s == keep.s || !isForeign {
		return nil
	}
	err := compareBlobsBriefly(ctx, c, keep, func(id compare.BlobID, _ compare.BlobMatch) error { return differs(id) })
	if !errors.Is(err, errors.ErrUnsupported) {
		return err
	}
	next.Backends.Edit(c.name()).MayHaveOldBlobs = c.s.noteIncomparable(ctx, keep.s, keep.end())
	return nil
}

// hasForcedBlobs reports whether c may stay in sync with the forced backend keep. Otherwise it is left to a recovery,
// which also completes a long comparison with foreign files, so that no client gets an old blob meanwhile.
func (st *startup) hasForcedBlobs(ctx context.Context, next *membership, c, keep candidate) bool {
	return st.compareBlobs(ctx, next, c, keep, func(compare.BlobID) error { return errBlobsDiffer }) == nil
}

// checkBlobsAlike refuses the start if backends of equal authority have different blobs, and no sum shows which is right.
func (st *startup) checkBlobsAlike(ctx context.Context, next *membership, all []candidate) error {
	keep, checked := longestLog(all), heal.WithMode(ctx, heal.Reporting)
	if i := slices.IndexFunc(all, func(c candidate) bool { return c.end() == keep.end() && c.s.replica.KeepsSums() }); i >= 0 {
		keep = all[i]
	}
	for _, c := range all {
		err := st.compareBlobs(ctx, next, c, keep, func(id compare.BlobID) error {
			ours, err := logcopy.SumBlob(checked, keep.s.storage, id)
			theirs, failure := logcopy.SumBlob(checked, c.s.storage, id)
			switch err = errors.Join(err, failure); {
			case logcopy.IsFaultOfBlob(err), errtype.Is[*NotFoundError](err):
				return nil
			case err == nil && ours != theirs:
				return fmt.Errorf("the blob of object %v, transaction %v %w on backend %s than on %s",
					id.OID, id.TID, errBlobsDiffer, c.name(), keep.name())
			}
			return err
		})
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case errors.Is(err, errBlobsDiffer):
			held, _ := st.describeAll(ctx)
			e := &StartError{
				Membership: st.m.membership().stored(),
				Backends:   held,
				why:        err.Error() + "; an operator must choose a backend",
				Hint:       "No backend was changed.",
			}
			return e.offerLoss(" Start once with %s (Config.Force) to continue with that backend's blobs.\n"+
				"The other backends keep the files that are replaced", st.forceChoices(all))
		case err != nil:
			st.m.cfg.Logger.Warn("leaving the comparison of the blobs to a verification", "backend", c.name(), "err", err)
			if st.forced { // a scrub follows any other such start
				next.Backends.Edit(c.name()).MayHaveOldBlobs = true
			}
		}
	}
	return nil
}
