package raidstorage

import (
	"context"
	"fmt"
	"io"
	"slices"

	"github.com/zeoraid/raidstorage/internal/mirror/guard"
	"github.com/zeoraid/raidstorage/internal/replica/blobshape"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/state/damage"
)

// Any backend can supply a blob once its copies are known to be equal. Until then, one of them may be what an interrupted
// copy has left. Sums decide what a reader gets. Where they do not, it never gets a cut form of another copy (rule V14).

// openBest opens the blob on a backend whose copy is better than that of another, or returns nil if any will do.
func (q *blobSearch) openBest(ctx context.Context, sessions []*session) io.ReadCloser {
	if len(sessions) < 2 {
		return nil
	}
	usable := slices.DeleteFunc(slices.Clone(sessions), func(s *session) bool { return s.dead.Load() || s.replica.Stalled(guard.OpBlob) })
	if blob := q.openFirst(ctx, q.judges(ctx, usable)); blob != nil || q.refusal != nil {
		return blob
	}
	best := usable
	// The sums of an unverified backend may be from before a restore.
	if slices.ContainsFunc(usable, func(s *session) bool { return s.checksAllBlobs() && !s.b.entry().MayHaveOldBlobs }) {
		best = slices.DeleteFunc(slices.Clone(best), func(s *session) bool { return !s.replica.KeepsSums() })
	}
	if len(best) > 1 && slices.ContainsFunc(best, q.mayDifferOn) {
		best = q.withoutCut(ctx, best)
	}
	if len(best) == len(usable) {
		return nil
	}
	return q.openAmong(ctx, best)
}

// checksAllBlobs reports whether s has a sum for each of its blobs.
func (s *session) checksAllBlobs() bool { return compare.SumsAllBlobs(s.coverage.Load()) }

// mayDifferOn reports whether the copy of s is worth a comparison. A ZEO server never has sums, and a comparison downloads
// the blob from each, so it counts as equal between verifications.
func (q *blobSearch) mayDifferOn(s *session) bool {
	isBulkWork := q.source != nil
	switch {
	case q.m.damage.Has(s.Name(), damage.Contents), s.b.entry().MayHaveOldBlobs:
		return true
	case s.replica.KeepsSums():
		return !s.checksAllBlobs() && !(isBulkWork && s.remote != nil) // rule N3
	}
	return q.m.awaitsFirstScrub()
}

// withoutCut returns sessions without those whose copy is a cut form of another. It reads only copies that may differ in
// length, and so also repairs a short one that has sums. A copy that cannot be read counts for nothing.
func (q *blobSearch) withoutCut(ctx context.Context, sessions []*session) []*session {
	sizes := make(map[*session]int64)
	for _, s := range sessions {
		stamp, _ := s.replica.For(q.purpose).BlobStamp(ctx, q.id.OID, q.id.TID) // not every storage has stamps
		if size, ok := blobshape.SizeIn(stamp); ok {
			sizes[s] = size
		}
	}
	shapeOf := func(known, other *session) blobshape.Shape {
		opener := func(s *session) blobshape.Opener {
			return func() (io.ReadCloser, error) { return s.replica.For(q.purpose).OpenBlob(ctx, q.id.OID, q.id.TID) }
		}
		if known.replica.Hangs(guard.OpBlob) || other.replica.Hangs(guard.OpBlob) {
			return ""
		}
		shape, _ := blobshape.Compare(opener(known), opener(other)) // the read itself deals with a failure
		return shape
	}
	cut := make(map[*session]bool)
	for i, a := range sessions {
		for _, b := range sessions[:i] {
			if size, known := sizes[a]; known && size > 0 && size == sizes[b] {
				continue
			}
			switch shapeOf(a, b) {
			case blobshape.Extended:
				cut[a] = true
			case blobshape.Cut: // unless a is only padded
				cut[b] = cut[b] || shapeOf(b, a) == blobshape.Extended
			}
		}
	}
	for s, isCut := range cut {
		if isCut {
			q.noteCut(s)
		}
	}
	return slices.DeleteFunc(slices.Clone(sessions), func(s *session) bool { return cut[s] })
}

// noteCut lists the copy of s as known damage, and has it marked. Another backend may leave before the scrub gets to it.
func (q *blobSearch) noteCut(s *session) {
	place := damage.Place{Kind: damage.Contents, OID: q.id.OID, TID: q.id.TID}
	if _, listed := q.m.damage.Get(s.Name(), place); listed {
		return
	}
	finding := fmt.Sprintf("backend %s: the blob of object %v, transaction %v is cut short", s.Name(), q.id.OID, q.id.TID)
	if q.m.damage.Add(damage.Entry{Backend: s.Name(), Place: place, Finding: finding, InLog: true}) == damage.Added {
		q.m.run(func() { q.m.verifier.MarkCutCopies(q.m.ctx, q.id) })
	}
}
