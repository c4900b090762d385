package verify

import (
	"context"
	"fmt"
	"slices"

	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
)

// restoreFromOld is restoreLost for the files that packs and truncations have set aside on any backend. It handles the
// findings that the archives have left.
func (v *verification) restoreFromOld(ctx context.Context, b compare.BlobID, found []Finding) ([]Finding, error) {
	if !found[0].Lost || found[0].archived && !v.repairs() {
		return found, nil
	}
	old := heal.WithMode(ctx, heal.SetAside)
	replicas, _ := v.mirror.BlobReplicas(replicasOf(v.active()), b.TID)
	holders := except(replicas, func(r Replica) bool {
		if repairerOf(r) == nil {
			return true
		}
		lacks, err := deadline.Call(old, v.blobPolicy(), func(ctx context.Context) (bool, error) {
			return deadline.Step(ctx, func(ctx context.Context) (bool, error) { return lacksBlob(ctx, r, b) })
		})
		return lacks || err != nil
	})
	if len(holders) == 0 {
		return found, ctx.Err()
	}
	source := "the old files of backend " + holders[0].Name()
	if !v.repairs() {
		return withDetail(found, fmt.Sprintf("%s, but %s do: run verify with repair to restore it", detailLost, source)), nil
	}
	found = slices.Clone(found)
	for i := range found {
		f := &found[i]
		if err := v.copyFromOld(old, b, holders, v.sideNamed(f.Backend).Replica); err != nil {
			f.Detail = fmt.Sprintf("%s, and its repair from %s failed (%v)", detailLost, source, err)
			continue
		}
		for j := range found {
			found[j].Lost = false
		}
		v.SuspectBlob(b) // for asynchronous replicas
		locked, err := v.mirror.Lock(ctx)
		if err != nil {
			return found, err
		}
		f.Wrong, f.Detail = true, "restored from "+source
		err = v.recordRepair(ctx, locked, f, "", nil)
		locked.Unlock()
		if err != nil {
			return found, err
		}
	}
	return found, ctx.Err()
}

// copyFromOld gives target the missing blob b, provided that the holders agree. ctx has the mode [heal.SetAside].
func (v *verification) copyFromOld(ctx context.Context, b compare.BlobID, holders []Replica, target Replica) error {
	if !v.lockPlacing(ctx) {
		return ctx.Err()
	}
	defer v.unlockPlacing()
	return deadline.Do(ctx, v.blobPolicy(), func(ctx context.Context) (err error) {
		if stamp, err := blobStamp(ctx, target, b); stamp != "" || err != nil { // the background copy was faster
			return err
		}
		sources := make([]blobFile, len(holders))
		for i, r := range holders {
			sources[i] = blobFile{BlobID: b, replica: r}
		}
		if sources[0].stamp, err = blobStamp(ctx, holders[0], b); err != nil {
			return err
		}
		return copyBlob(ctx, sources, blobFile{BlobID: b, replica: target})
	})
}
