package archive

// A copy between archives adds only later transactions, and an acceptance is not one. The copy therefore repeats the
// acceptances that the source's base lists (rule B10).

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"io"
	"slices"

	"github.com/zeoraid/raidstorage/internal/mirror/blobaccept"
)

// HasCopiedAccepted reports whether CopyAccepted has nothing to do for from. It accesses no store.
func (privateAPI) HasCopiedAccepted(ar *Archiver, from *Point) bool {
	return slices.Equal(ar.copiedAccepted, from.base.Accepted)
}

// CopyAccepted gives the archive of ar the contents that an operator has accepted in from, and reports whether that
// took a new base. It must follow a successful [Archiver.Sync] of from, and must not overlap another.
func (api privateAPI) CopyAccepted(ctx context.Context, ar *Archiver, from *Point) (replaced bool, err error) {
	if api.HasCopiedAccepted(ar, from) {
		return false, nil
	}
	blobs, err := from.acceptedBlobs(ctx)
	if err != nil {
		return false, err
	}
	err = ar.synced.checkAccepted(ctx, blobs)
	replaced = errors.Is(err, errNotStored)
	if replaced {
		err = ar.synced.storeAccepted(ctx, blobs)
	}
	if err != nil {
		return false, err
	}
	ar.copiedAccepted = from.base.Accepted
	return replaced, nil
}

// acceptedBlobs returns the accepted contents that p has.
func (p *Point) acceptedBlobs(ctx context.Context) (blobs []blobaccept.Blob, err error) {
	accepted := parseAccepted(p.base.Accepted)
	walkErr := p.walk(ctx, 0, accepted.last(), false, func(_ *contents, e *entry, _ int64) bool {
		for _, ref := range e.Blobs {
			id := blobUse{ref, e.TID}.id()
			if hash, ok := accepted[id]; !ok || ref.Damaged || hash != ref.name().hash {
				continue
			}
			blob := blobaccept.Blob{OID: uint64(id.OID), TID: uint64(id.TID)}
			if blob.SHA256, err = p.a.plainSum(ctx, ref); err != nil {
				return false
			}
			blobs = append(blobs, blob)
		}
		return true
	})
	return blobs, cmp.Or(err, walkErr)
}

// plainSum returns the SHA-256 of a blob. It must download an encrypted one, whose name depends on the archive's key.
func (a *Archive) plainSum(ctx context.Context, ref blobRef) (sum [sha256.Size]byte, err error) {
	if a.keys == nil {
		return ref.name().hash, nil
	}
	blob, err := a.openBlob(ctx, ref)
	if err != nil {
		return sum, err
	}
	defer blob.Close()
	hash := sha256.New()
	_, err = io.Copy(hash, blob)
	return [sha256.Size]byte(hash.Sum(nil)), err
}
