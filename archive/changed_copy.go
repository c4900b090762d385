package archive

// A server or a file does not list the blobs that an operator has replaced. A copy from one therefore finds them by
// their contents, and takes over those that decay does not explain (rule B10).

import (
	"context"
	"io"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/mirror/blobaccept"
	"github.com/zeoraid/raidstorage/internal/mirror/compare"
	"github.com/zeoraid/raidstorage/internal/mirror/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// CopyChanged compares the blobs up to through in the archive of ar with those of source, and stores the ones that were
// replaced in a new base. decayed lists those that differ, but stay as they are. It calls visited for each blob, with
// the reason if source has it, but cannot deliver it intact. It must follow a successful [Archiver.Sync] of source, and
// must not overlap another.
func (privateAPI) CopyChanged(
	ctx context.Context, ar *Archiver, source storage.BlobLoader, through storage.TID, visited func(compare.BlobID, error),
) (replaced bool, decayed []compare.BlobID, _ error) {
	known, err := ar.Blobs(ctx)
	if err != nil {
		return false, nil, err
	}
	var changed []blobaccept.Blob
	for _, r := range known.revisions {
		if r.tid > through || r.blob == nil {
			continue
		}
		open := func(ctx context.Context) (io.ReadCloser, error) { return source.OpenBlob(ctx, r.oid, r.tid) }
		sum, err := sumSource(ctx, open)
		if ctx.Err() != nil {
			return false, nil, ctx.Err()
		}
		if errtype.Is[*storage.NotFoundError](err) { // usually because of a pack
			continue
		}
		use, hash := known.use(&r), known.a.keys.blobHash(sum.SHA256[:])
		visited(use.id(), err)
		if err != nil || hash == use.name().hash {
			continue
		}
		switch replaces, err := known.a.anyReplaces(ctx, use.blobRef, []blobCopy{{open: open, hash: hash, size: sum.Size}}); {
		case err != nil:
			return false, nil, err
		case replaces:
			changed = append(changed, blobaccept.Blob{OID: uint64(r.oid), TID: uint64(r.tid), SHA256: sum.SHA256})
		default:
			decayed = append(decayed, use.id())
		}
	}
	if len(changed) > 0 {
		err = ar.synced.storeAccepted(ctx, changed)
	}
	return len(changed) > 0, decayed, err
}

// sumSource returns the sum of a blob of the source. It fails for a damaged one.
func sumSource(ctx context.Context, open blobOpener) (storage.BlobSum, error) {
	blob, err := open(heal.ForCopy(ctx))
	if err != nil {
		return storage.BlobSum{}, err
	}
	defer blob.Close()
	return storage.SumBlob(ctx, blob)
}
