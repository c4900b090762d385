package verify

// A backend that cannot be repaired, such as a ZEO server or a wrapped file, stays in sync although it lacks blobs. Before
// another backend leaves, the blobs that are known to be missing somewhere are therefore looked up (rule V21). A site
// without such blobs pays nothing for that.

import (
	"context"
	"slices"

	"github.com/zeoraid/raidstorage/internal/mirror/compare"
)

// AddPartialBlobs adds to the blobs that are missing on only some replicas.
func (vr *Verifier) AddPartialBlobs(blobs *BlobList) {
	vr.mu.Lock()
	vr.partial = vr.partial.Union(blobs)
	vr.mu.Unlock()
	vr.mirror.PartialBlobsChanged()
}

// AreAllPartial reports whether some replica is known to have each of blobs.
func (vr *Verifier) AreAllPartial(blobs *BlobList) bool {
	vr.mu.Lock()
	defer vr.mu.Unlock()
	return blobs.Union(vr.partial).Equal(vr.partial)
}

// LastCopy returns a blob that leaving has, and that none of staying can supply. leaving is nil if the backend is not
// open. If it cannot be asked, it is taken to have the blobs that were last seen on a replica.
func (vr *Verifier) LastCopy(ctx context.Context, leaving Replica, staying []Replica) (_ compare.BlobID, found bool) {
	lost := vr.mirror.LostBlobs()
	vr.mu.Lock()
	partial := vr.partial
	lists := []*BlobList{partial, vr.suspect, vr.checking, vr.sampled, lost}
	vr.mu.Unlock()
	var blobs []compare.BlobID
	for _, l := range lists { // in a union, the lost blobs could displace the others
		if l != nil {
			blobs = append(blobs, l.First...)
		}
	}
	slices.SortFunc(blobs, logOrder)
	search := copySearch{Verifier: vr, failed: map[Replica]bool{nil: true}}
	for _, id := range slices.Compact(blobs) {
		if slices.ContainsFunc(staying, func(r Replica) bool { return search.has(ctx, r, id) }) {
			continue
		}
		isHeld := search.has(ctx, leaving, id) || search.failed[leaving] && partial.mayHave(id)
		if isHeld && !search.isPacked(ctx, staying, id) {
			return id, ctx.Err() == nil
		}
	}
	return compare.BlobID{}, false
}

// copySearch looks for blobs. It does not ask a replica again after an error, which may have been a timeout.
type copySearch struct {
	*Verifier
	failed map[Replica]bool
}

func (s copySearch) has(ctx context.Context, r Replica, id compare.BlobID) bool {
	if s.failed[r] {
		return false
	}
	b, err := s.locateBlob(ctx, []Replica{r}, id)
	s.failed[r] = err != nil
	return len(b.files) > 0
}

// isPacked reports whether a pack has removed the record of a blob from all of replicas.
func (s copySearch) isPacked(ctx context.Context, replicas []Replica, id compare.BlobID) bool {
	replicas = except(replicas, func(r Replica) bool { return s.failed[r] })
	with, err := withRecord(ctx, replicas, id)
	return len(replicas) > 0 && err == nil && len(with) == 0
}
