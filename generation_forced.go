package raidstorage

import (
	"context"
	"errors"
	"slices"

	"github.com/zeoraid/raidstorage/internal/mirror/compare"
)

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
	next.Backends.Edit(keep.name()).Unverified = false
}

// hasOtherFiles reports whether the location of c or its sums show that.
func (st *startup) hasOtherFiles(c candidate) bool {
	sums := st.coverage[c.s]
	hasMoved := c.s.b.identityChanged() || c.s.b.missesBlobs()
	hasLostSums := sums.BareBlobs
	if sums.Uncompared {
		hasLostSums = !c.entry().Imported
	}
	return c.isStranger() || hasMoved || hasLostSums || sums.Bare || sums.Rewritten
}

// missedGeneration reports whether c may still have the data from before the mirror's files were replaced.
func (st *startup) missedGeneration(c candidate) bool {
	e, replaced := c.entry(), st.m.membership().Generation.Replaced
	isEarlier := replaced != 0 && !e.InSync && c.end() <= max(replaced, e.Overruled)
	return isEarlier || e.Unverified || e.Uncompared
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

// recordSums notes in next which sums the backends have, so that a later start can tell whether they have lost any.
func (st *startup) recordSums(next *membership) {
	before, g := st.m.membership().Generation, &next.Generation
	imports := !before.Summed || g.Blobs != before.Blobs
	g.Summed = st.summed
	for s, sums := range st.coverage {
		e := next.Backends.Edit(s.Name())
		isUnchanged := e.Imported && !sums.Bare && !sums.Rewritten
		isAccepted := imports && e.InSync
		e.Imported = sums.Uncompared && (isUnchanged || isAccepted)
	}
}
