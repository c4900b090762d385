package verify

// A backend that cannot be repaired, such as a ZEO server or a wrapped file, stays in sync although it lacks blobs. Before
// another backend leaves, the blobs that are known to be missing somewhere are therefore looked up (rule V21). So is a
// sample of the others, because a loss may not have been noticed yet.

import (
	"context"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
)

const (
	// lastSearchTime limits the search for the sample before a backend leaves.
	lastSearchTime = 1500 * time.Millisecond
	// lastSampleSilence ends that sample if a single read is not answered, because the operation may yet have to wait
	// a whole timeout for that backend.
	lastSampleSilence = 500 * time.Millisecond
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
	return vr.sampleLastCopy(ctx, leaving, staying)
}

// sampleLastCopy is LastCopy for a sample of all blobs. An error or a timeout proves nothing. leaving, which may be
// hanging, is asked only for a blob that all of staying lack.
func (vr *Verifier) sampleLastCopy(ctx context.Context, leaving Replica, staying []Replica) (_ compare.BlobID, found bool) {
	if staying = except(staying, storesNoBlobs); leaving == nil || len(staying) == 0 {
		return compare.BlobID{}, false
	}
	limit := vr.mirror.Detached(lastSampleSilence)
	limit.Grace = 0
	last, err := deadline.Call(ctx, limit, func(ctx context.Context) (*compare.BlobID, error) {
		s, committed := &blobSampler{Verifier: vr, rounds: 1}, vr.mirror.View().Last
		drawing, cancel := context.WithTimeout(ctx, lastSearchTime)
		defer cancel()
		blobs := s.draw(drawing, staying, vr.storedHint.Load(), vr.missedHint.Load())
		blobs = slices.DeleteFunc(blobs, func(b compare.BlobID) bool { return b.TID > committed })
		for _, r := range staying {
			blobs = s.absent(ctx, r, blobs)
		}
		search := copySearch{Verifier: vr, failed: map[Replica]bool{}}
		for _, id := range blobs {
			if search.has(ctx, leaving, id) && !search.isPacked(ctx, staying, id) {
				return &id, nil
			}
		}
		return nil, nil
	})
	if last == nil || err != nil {
		return compare.BlobID{}, false
	}
	return *last, true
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
