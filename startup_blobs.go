package raidstorage

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/mirror/compare"
	"github.com/zeoraid/raidstorage/internal/mirror/heal"
)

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

// compareBlobs does so if next has foreign files, and notes there if that is impossible.
func (st *startup) compareBlobs(ctx context.Context, next *membership, c, keep candidate, differs func(compare.BlobID) error) error {
	if isForeign := next.Generation.Blobs == next.Generation.ID; c.s == keep.s || !isForeign {
		return nil
	}
	err := compareBlobsBriefly(ctx, c, keep, func(id compare.BlobID, _ compare.BlobMatch) error { return differs(id) })
	if !errors.Is(err, errors.ErrUnsupported) {
		return err
	}
	next.Backends.Edit(c.name()).Unverified = c.s.noteIncomparable(ctx, keep.s, keep.end())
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
			ours, err := keep.s.sumBlob(checked, id)
			theirs, failure := c.s.sumBlob(checked, id)
			switch err = errors.Join(err, failure); {
			case isFaultOfBlob(err), errtype.Is[*NotFoundError](err):
				return nil
			case err == nil && ours != theirs:
				return fmt.Errorf("the blob of object %v, transaction %v %w on backend %s than on %s", id.OID, id.TID, errBlobsDiffer, c.name(), keep.name())
			}
			return err
		})
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case errors.Is(err, errBlobsDiffer):
			held, _ := st.describeAll(ctx)
			e := &StartError{Membership: st.m.membership().stored(), Backends: held, why: err.Error() + "; an operator must choose a backend",
				Hint: "No backend was changed."}
			return e.offerLoss(" Start once with %s (Config.Force) to continue with that backend's blobs.\n"+
				"The other backends keep the files that are replaced", st.forceChoices(all))
		case err != nil:
			st.m.cfg.Logger.Warn("leaving the comparison of the blobs to a verification", "backend", c.name(), "err", err)
			if st.forced { // a scrub follows any other such start
				next.Backends.Edit(c.name()).Unverified = true
			}
		}
	}
	return nil
}
