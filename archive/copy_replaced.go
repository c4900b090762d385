package archive

// A copy adds only later transactions, and the replacement of a blob is not one (rule B10). From an archive, the copy
// therefore takes over the accepted contents that the source's base lists, where it has other ones. A server or a file has
// no such list, so the copy finds the blobs by their contents, and takes over those that decay does not explain.

import (
	"context"
	"crypto/sha256"
	"io"
	"slices"
	"sync"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/replica/blobaccept"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// archivedSource is a source that reads another archive.
type archivedSource interface{ RestorePoint() *Point }

// copiedBlobs is the result of CopyReplaced.
type copiedBlobs struct {
	Replaced bool             // the archive has a new base
	Decayed  []compare.BlobID // they differ, but stay as they are
	// Covers reports whether a later point of the source has nothing more to copy. It is set only for an archive.
	Covers func(*Point) bool
}

// CopyReplaced stores the blobs that an operator has replaced in source in a new base of the archive of ar. An archive lists
// those blobs; of any other source, which must be a [storage.BlobLoader], it reads all blobs up to through. It calls visited,
// one call at a time, for each blob that source has but cannot deliver intact, and without an error as the reading proceeds.
// It must follow a successful [Archiver.Sync] of source, and must not overlap another.
func (privateAPI) CopyReplaced(
	ctx context.Context, ar *Archiver, source storage.Storage, through storage.TID, visited func(compare.BlobID, error),
) (copied copiedBlobs, _ error) {
	archived, isArchive := source.(archivedSource)
	if isArchive {
		accepted := archived.RestorePoint().base.Accepted
		copied.Covers = func(p *Point) bool { return slices.Equal(p.base.Accepted, accepted) }
		if len(accepted) == 0 {
			return copied, nil
		}
	}
	known, err := ar.Blobs(ctx)
	if err != nil {
		return copiedBlobs{}, err
	}
	var replaced []blobaccept.Blob
	if isArchive {
		replaced, err = archived.RestorePoint().findAccepted(ctx, known, visited)
	} else {
		replaced, copied.Decayed, err = findChanged(ctx, known, source.(storage.BlobLoader), through, visited)
	}
	if copied.Replaced = len(replaced) > 0; err == nil && copied.Replaced {
		err = ar.synced.storeAccepted(ctx, replaced)
	}
	return copied, err
}

// findAccepted returns the blobs of known for which an operator has accepted other contents in p. It skips those that p
// cannot deliver, and calls damaged for each, one call at a time.
func (p *Point) findAccepted(ctx context.Context, known *Blobs, damaged func(compare.BlobID, error)) ([]blobaccept.Blob, error) {
	suspects, err := p.acceptedThatMayDiffer(ctx, known)
	if err != nil {
		return nil, err
	}
	var mu sync.Mutex
	var differing []blobaccept.Blob
	err = parallel(ctx, suspects, func(ctx context.Context, use blobUse) error {
		sum, err := p.a.plainSum(ctx, use.blobRef)
		mu.Lock()
		defer mu.Unlock()
		if isDamage(err) {
			damaged(use.id(), err)
			return nil
		}
		if id := use.id(); err == nil && known.find(id.OID, id.TID).blob.name.hash != known.a.keys.blobHash(sum[:]) {
			differing = append(differing, blobaccept.Blob{OID: uint64(id.OID), TID: uint64(id.TID), SHA256: sum})
		}
		return err
	})
	return differing, err
}

// acceptedThatMayDiffer returns the accepted blobs of p that known has with another hash. Each encrypted archive hashes
// with its own key, so their contents may still be the same.
func (p *Point) acceptedThatMayDiffer(ctx context.Context, known *Blobs) (uses []blobUse, err error) {
	accepted := parseAccepted(p.base.Accepted)
	err = p.walk(ctx, 0, accepted.last(), false, func(_ *contents, e *entry, _ int64) bool {
		for _, ref := range e.Blobs {
			use := blobUse{ref, e.TID}
			id := use.id()
			hash, ok := accepted[id]
			if !ok || ref.Damaged || hash != ref.name().hash {
				continue
			}
			if r := known.find(id.OID, id.TID); r != nil && r.blob != nil && r.blob.name.hash != hash {
				uses = append(uses, use)
			}
		}
		return true
	})
	return uses, err
}

// plainSum downloads a blob, and returns its SHA-256.
func (a *Archive) plainSum(ctx context.Context, ref blobRef) (sum [sha256.Size]byte, err error) {
	blob, err := a.openBlob(ctx, ref)
	if err != nil {
		return sum, err
	}
	defer blob.Close()
	hash := sha256.New()
	_, err = io.Copy(hash, blob)
	return [sha256.Size]byte(hash.Sum(nil)), err
}

// findChanged returns the blobs of known up to through that were replaced in source, and those that have decayed there.
func findChanged(
	ctx context.Context, known *Blobs, source storage.BlobLoader, through storage.TID, visited func(compare.BlobID, error),
) (changed []blobaccept.Blob, decayed []compare.BlobID, _ error) {
	for _, r := range known.revisions {
		if r.tid > through || r.blob == nil {
			continue
		}
		open := func(ctx context.Context) (io.ReadCloser, error) { return source.OpenBlob(ctx, r.oid, r.tid) }
		sum, err := sumSource(ctx, open)
		if ctx.Err() != nil {
			return nil, nil, ctx.Err()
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
			return nil, nil, err
		case replaces:
			changed = append(changed, blobaccept.Blob{OID: uint64(r.oid), TID: uint64(r.tid), SHA256: sum.SHA256})
		default:
			decayed = append(decayed, use.id())
		}
	}
	return changed, decayed, nil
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
