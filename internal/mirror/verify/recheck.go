package verify

// A pack, a resync or an operator can cure known damage without a verification. This file rereads only the listed places,
// and changes no data. It stops at the first one that is still damaged, because the warning then stays anyway.

import (
	"context"
	"io"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/state/damage"
	"github.com/zeoraid/raidstorage/storage"
)

// RecheckFaults rereads the blocks and blobs of the open backends that were last met before an epoch, and forgets those
// that are intact or gone.
func (vr *Verifier) RecheckFaults(ctx context.Context, before damage.Epoch) {
	replicas, _ := vr.mirror.BlobReplicas(vr.mirror.View().Serving, 0)
	for _, r := range replicas {
		vr.recheckFaults(ctx, r, before)
	}
}

// recheckFaults is RecheckFaults for the faults of r.
func (vr *Verifier) recheckFaults(ctx context.Context, r Replica, before damage.Epoch) {
	for _, e := range vr.cfg.Damage.Entries(damage.Block, damage.Blob) {
		switch {
		case e.Backend != r.Name() || e.Met >= before || e.Fault.TID == 0:
		case vr.isIntact(ctx, r, e):
			vr.cfg.Damage.Remove(e.Backend, e.Place)
		default:
			return
		}
	}
}

// isIntact reports whether the place of e now passes its check on the disk of r, or was a blob that is gone.
func (vr *Verifier) isIntact(ctx context.Context, r Replica, e damage.Entry) bool {
	err := deadline.Do(heal.WithMode(heal.Direct(ctx), heal.Strict), vr.blobPolicy(), func(ctx context.Context) error {
		if e.Kind == damage.Blob {
			blob, err := blobFile{BlobID: compare.BlobID{OID: e.OID, TID: e.TID}, replica: r}.open(ctx)
			if err != nil {
				return err
			}
			defer blob.Close()
			_, err = io.Copy(io.Discard, deadline.Reader(ctx, blob))
			return err
		}
		version, err := compare.FirstVersion(r.Storage().Iterate(loadhint.IgnoreBlobs(ctx), e.Fault.TID, e.Fault.TID))
		if err == nil && version == nil { // the tid itself may be damaged
			return &storage.NotFoundError{Serial: e.Fault.TID}
		}
		return err
	})
	return err == nil || e.Kind == damage.Blob && errtype.Is[*storage.NotFoundError](err)
}

// RecheckDifferences compares the transactions of the listed differences again, and forgets those that have ended. It
// yields to packs and recoveries.
func (vr *Verifier) RecheckDifferences(ctx context.Context) {
	list := vr.cfg.Damage
	entries := except(list.Entries(damage.Record, damage.Contents), func(e damage.Entry) bool { return !e.InLog })
	if len(entries) == 0 {
		return
	}
	ctx, cancel := context.WithCancel(heal.WithMode(ctx, heal.Reporting))
	defer cancel()
	done, err := vr.mirror.Background(ctx, "check of known differences", cancel)
	if err != nil {
		return
	}
	defer done()
	v := vr.newVerification(Options{KeepAll: true}, Report{})
	v.beginFaults()
	defer v.stopFaults()
	if v.start(ctx) != nil {
		return
	}
	last := v.report.Through
	v.report.Through = 0 // nothing has been compared yet
	for _, e := range entries {
		if v.sideNamed(e.Backend) == nil || len(v.sides) < 2 && !e.Archive {
			continue
		}
		if blobs := e.Kind == damage.Contents; v.report.Through != e.TID || v.opts.Blobs != blobs {
			v.opts.Blobs, v.report.TID, v.report.Through = blobs, e.TID-1, min(e.TID, last)
			err = v.compareLogs(ctx)
		}
		if r := &v.report; err != nil || r.Findings > 0 || len(r.Unread)+len(r.Archives.Unread) > 0 || len(v.unreadable) > 0 {
			return
		}
		list.Remove(e.Backend, e.Place)
	}
}
