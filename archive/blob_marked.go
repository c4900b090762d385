package archive

// A blob that the source has only in a damaged form is archived with a mark and its original sums, so that the
// backup continues and a restored server knows of the damage (rule B22).

import (
	"context"
	"io"
	"math/rand/v2"
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

const repairBlobHint = `bring back any missing backend, and run "zeoraid verify -blobs -repair"; if no copy is intact, -accept-damage keeps the blob as it is`

// mark records damage, unless that is nil. Unconfirmed denies the blob a vote in releases that ignore the mark.
func (r *blobRef) mark(damage *heal.DamagedBlobError) {
	if damage != nil {
		r.Damaged = true
		r.Sums = damage.Sums
		r.Unconfirmed = true
		r.Inherited = false
	}
}

// isProvisional reports whether a base looks for a better copy of the blob.
func (r blobRef) isProvisional() bool { return r.Damaged || r.Inherited }

// endingWith returns a reader of blob that returns end in place of io.EOF.
func endingWith(blob io.ReadCloser, end error) io.ReadCloser {
	return readers.WithCloser(io.MultiReader(blob, readers.Failed{Err: end}), blob)
}

// noteMarkedBlob raises AlertCorrupt for a blob that is being archived with the mark.
func (s *session) noteMarkedBlob(use blobUse) {
	var first bool
	s.state.update(func(st *state) {
		first = st.markedBlob.TID == 0
		if use.TID >= st.markedBlob.TID {
			st.markedBlob = use
		}
	})
	if first {
		s.log.Warn("backup continues with a damaged blob", "oid", use.OID, "tid", use.TID.tid(), "hint", repairBlobHint)
		signal(s.contested) // so that the periodic tasks await its repair
	}
}

// provisionalBlobs describes the provisional references of a state.
type provisionalBlobs struct {
	count      int
	sample     []blobUse // random, so that a repair is found among any number of hopeless blobs
	lastMarked blobUse
}

func (p *provisionalBlobs) add(use blobUse) {
	if use.Damaged {
		p.lastMarked = use
	}
	if p.count++; p.count <= maxDiffering {
		p.sample = append(p.sample, use)
	} else if i := rand.N(p.count); i < maxDiffering {
		p.sample[i] = use
	}
}

// auditedBlobs updates AlertCorrupt with what an audit has found up to through.
func (st *state) auditedBlobs(p provisionalBlobs, through storage.TID) {
	st.update(func(st *state) {
		if st.markedBlob.TID.tid() <= through {
			st.markedBlob = p.lastMarked
		}
	})
}

// anySettled reports whether a new base would improve on one of the provisional references.
func (s *session) anySettled(ctx context.Context, p provisionalBlobs) bool {
	return slices.ContainsFunc(p.sample, func(use blobUse) bool {
		if present, err := s.hasRecord(ctx, use); !present {
			return err == nil && use.Damaged
		}
		ref, better, err := s.reconsider(ctx, use, false)
		return err == nil && (better != nil || !ref.isProvisional())
	})
}
