package verify

import (
	"context"
	"errors"
	"io"
	"math"
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// blobFile is the file of a blob on one replica.
type blobFile struct {
	compare.BlobID
	replica Replica
	stamp   string // when the file was located; empty if it is missing
}

func (f blobFile) open(ctx context.Context) (io.ReadCloser, error) {
	loader, err := storage.Can[storage.BlobLoader](f.replica.Storage())
	if err != nil {
		return nil, err
	}
	ctx = heal.Direct(ctx) // also outside a verification, because a client's read of a damaged blob fails
	return deadline.Step(ctx, func(ctx context.Context) (io.ReadCloser, error) { return loader.OpenBlob(ctx, f.OID, f.TID) })
}

func (f blobFile) sum(ctx context.Context) (storage.BlobSum, error) {
	blob, err := f.open(ctx)
	if err != nil {
		return storage.BlobSum{}, err
	}
	sum, err := storage.SumBlob(ctx, deadline.Reader(ctx, blob))
	return sum, errors.Join(err, blob.Close())
}

// locatedBlob lists the files of one blob, and the replicas that lack it.
type locatedBlob struct {
	compare.BlobID
	files   []blobFile
	lacking []Replica
}

// copyable reports whether the blob has a source, and a target that can store it.
func (b locatedBlob) copyable() bool {
	return len(b.files) > 0 && slices.ContainsFunc(b.lacking, func(r Replica) bool { return repairerOf(r) != nil })
}

// locateBlob looks for a blob's file on each of the replicas.
func (vr *Verifier) locateBlob(ctx context.Context, replicas []Replica, id compare.BlobID) (locatedBlob, error) {
	b := locatedBlob{BlobID: id}
	for _, r := range replicas {
		stamp, err := deadline.Call(ctx, vr.mirror.Detached(vr.mirror.ReadTimeout()), func(ctx context.Context) (string, error) {
			return blobStamp(ctx, r, id)
		})
		switch {
		case err != nil:
			return b, &storage.BackendError{Backend: r.Name(), Op: "locate blob", Err: err}
		case stamp == "":
			b.lacking = append(b.lacking, r)
		default:
			b.files = append(b.files, blobFile{id, r, stamp})
		}
	}
	return b, nil
}

// MayHaveBlob reports whether a serving replica has a file for b, or cannot be asked.
func (vr *Verifier) MayHaveBlob(ctx context.Context, b compare.BlobID) bool {
	located, err := vr.locateBlob(ctx, vr.mirror.View().Serving, b)
	return err != nil || len(located.files) > 0
}

// blobStamp is [storage.Mender.BlobStamp] for any storage. If a storage has no stamps, all of its
// existing files have the same one.
func blobStamp(ctx context.Context, r Replica, b compare.BlobID) (string, error) {
	if repairer := repairerOf(r); repairer != nil {
		if stamp, err := repairer.BlobStamp(ctx, b.OID, b.TID); err == nil {
			return stamp, nil
		}
	}
	if missing, err := lacksBlob(ctx, r, b); missing || err != nil {
		return "", err
	}
	return "exists", nil
}

// lacksBlob reports whether r, which has the record of a blob, lacks its file.
func lacksBlob(ctx context.Context, r Replica, b compare.BlobID) (bool, error) {
	loader, err := storage.Can[storage.BlobLoader](r.Storage())
	if err != nil {
		return true, nil
	}
	blob, err := loader.OpenBlob(ctx, b.OID, b.TID)
	if errtype.Is[*storage.NotFoundError](err) {
		return true, nil
	}
	if err != nil {
		return false, err
	}
	return false, blob.Close()
}

// lockPlacing acquires vr.placing, unless ctx is done first.
func (vr *Verifier) lockPlacing(ctx context.Context) bool {
	select {
	case vr.placing <- struct{}{}:
		return true
	case <-ctx.Done():
		return false
	}
}

func (vr *Verifier) unlockPlacing() { <-vr.placing }

// copyBlob copies the first of sources to target, provided that all sources have the same contents
// and that the first has not changed since it was located. It replaces an existing file only if
// that has the stamp of target.
func copyBlob(ctx context.Context, sources []blobFile, target blobFile) error {
	repairer, err := storage.Can[storage.Mender](target.replica.Storage())
	if err != nil {
		return err
	}
	var want storage.BlobSum
	for i, f := range sources {
		sum, err := f.sum(ctx)
		if err != nil {
			return err
		}
		if i > 0 && sum != want {
			return errors.New("the existing copies differ")
		}
		want = sum
	}
	source := sources[0]
	staged, err := stageCopy(ctx, repairer, target.BlobID, want, source.open)
	if err != nil {
		return err
	}
	defer staged.Discard()
	switch stamp, err := blobStamp(ctx, source.replica, source.BlobID); {
	case err != nil:
		return err
	case stamp != source.stamp:
		return errors.New("the source file is still being written")
	}
	_, err = staged.Place(ctx, target.stamp)
	return err
}

// stageCopy stages a blob on target, for every kind of repair. A damaged blob keeps its sums (rule V16). If target
// refuses those, because it has none, it gets only the contents.
func stageCopy(ctx context.Context, target storage.Mender, b compare.BlobID, sum storage.BlobSum,
	open func(context.Context) (io.ReadCloser, error)) (storage.BlobMend, error) {
	stage := func(limit int64) (storage.BlobMend, error) {
		blob, err := open(heal.ForCopy(ctx))
		if err != nil {
			return nil, err
		}
		defer blob.Close()
		return target.StageBlob(ctx, b.OID, b.TID, sum, io.LimitReader(deadline.Reader(ctx, blob), limit))
	}
	staged, err := stage(math.MaxInt64)
	if damage := heal.DamageOf(err); damage != nil && !damage.Postponed && !damage.Padded {
		return stage(sum.Size) // the error follows the last byte
	}
	return staged, err
}

// RestoreBlob stores the missing blob b in target. It calls open twice: to compute the checksum of
// the contents, and to copy them. If the first call returns a [*storage.NotFoundError], because no
// replica has the blob or a pack has removed it, RestoreBlob returns false and no error. open must use [heal.ForCopy].
func RestoreBlob(ctx context.Context, target storage.Mender, b compare.BlobID, open func() (io.ReadCloser, error)) (restored bool, err error) {
	var sum storage.BlobSum
	blob, err := open()
	if err == nil {
		sum, err = storage.SumBlob(ctx, blob)
		blob.Close()
	}
	if errtype.Is[*storage.NotFoundError](err) {
		return false, nil
	}
	if err != nil && heal.DamageOf(err) == nil {
		return false, err
	}
	staged, err := stageCopy(ctx, target, b, sum, func(context.Context) (io.ReadCloser, error) { return open() })
	if err != nil {
		return false, err
	}
	defer staged.Discard()
	_, err = staged.Place(ctx, "")
	return err == nil, err
}
