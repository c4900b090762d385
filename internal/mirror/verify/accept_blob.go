package verify

// A blob that fails its sums, and of which no copy is intact, is a finding until an operator accepts it. Each such file
// is then replaced with its own contents, which renews its sums.

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/zeoraid/raidstorage/internal/mirror/compare"
	"github.com/zeoraid/raidstorage/internal/mirror/heal"
)

// maxAcceptedBlobs bounds the blobs that one verification tries to accept.
const maxAcceptedBlobs = 1000

// noteHopeless records whether the latest read of a blob has found no intact copy.
func (log *faultLog) noteHopeless(backend string, f heal.Fault) {
	b := compare.BlobID{OID: f.OID, TID: f.TID}
	on, known := log.hopeless[b]
	if !f.Blob || log.hopeless == nil || !known && (f.Outcome != heal.Lost || len(log.hopeless) >= maxAcceptedBlobs) {
		return
	}
	if on = except(on, func(name string) bool { return name == backend }); f.Outcome == heal.Lost {
		on = append(on, backend)
	}
	log.hopeless[b] = on
}

// acceptBlobs accepts the blobs for which the comparison of the logs has found no intact copy.
func (v *verification) acceptBlobs(ctx context.Context) error {
	v.mu.Lock()
	hopeless := maps.Clone(v.faults.hopeless)
	v.mu.Unlock()
	inLogOrder := func(a, b compare.BlobID) int { return cmp.Or(cmp.Compare(a.TID, b.TID), cmp.Compare(a.OID, b.OID)) }
	for _, b := range slices.SortedFunc(maps.Keys(hopeless), inLogOrder) {
		v.acceptBlob(heal.WithMode(ctx, heal.Unchecked), b, hopeless[b])
		if err := ctx.Err(); err != nil {
			return v.abortRepairs(ctx, err)
		}
		if err := v.flushFindings(ctx); err != nil {
			return err
		}
	}
	return nil
}

// acceptBlob renews the sums of b on the named backends, and adds a finding for each.
func (v *verification) acceptBlob(ctx context.Context, b compare.BlobID, backends []string) {
	copies, objection := v.equalCopies(ctx, b)
	for i, x := range v.active() {
		if !slices.Contains(backends, x.Name()) {
			continue
		}
		f, err := Finding{Backend: x.Name(), Kind: Damaged, OID: b.OID, TID: b.TID}, objection
		if err == nil {
			err = v.renewSums(ctx, &f, copies[i])
		}
		if err != nil {
			f.Detail = "the blob was not accepted: " + err.Error()
		}
		v.found = append(v.found, f)
	}
}

// equalCopies returns the copy of b on each active side, or the reason why they must not be accepted.
func (v *verification) equalCopies(ctx context.Context, b compare.BlobID) (copies []blobCopy, _ error) {
	if _, complete := v.mirror.BlobReplicas(replicasOf(v.active()), b.TID); !complete || len(v.report.Archives.Unread) > 0 {
		return nil, errors.New("a backend or backup that was not read may have it intact")
	}
	for _, x := range v.active() {
		c, err := retry(ctx, v, x, func() (blobCopy, error) { return v.readBlob(ctx, x, b.OID, b.TID) })
		if err != nil {
			return nil, err
		}
		if copies = append(copies, c); !c.matches(copies[0]) {
			return nil, errors.New("the copies differ: replace the files that you do not accept")
		}
	}
	return copies, nil
}

// renewSums replaces c with its own contents, and records the success in f.
func (v *verification) renewSums(ctx context.Context, f *Finding, c blobCopy) error {
	if c.repairer == nil {
		return errors.New("the backend cannot be repaired")
	}
	staged, err := v.stageBlob(ctx, f, c.repairer, c)
	if err != nil {
		return err
	}
	locked, err := v.mirror.Lock(ctx)
	if err != nil {
		staged.Discard()
		return err
	}
	defer locked.Unlock()
	if !slices.Contains(locked.Live(), c.replica) {
		staged.Discard()
		return errors.New("the backend is no longer in sync")
	}
	saved, err := placeBlob(ctx, locked, c, staged)
	if err != nil {
		return err
	}
	f.Wrong, f.Detail = true, "accepted as it is"
	return v.recordRepair(ctx, locked, f, saved, nil)
}
