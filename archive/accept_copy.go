package archive

// A copy between archives adds only later transactions, and an acceptance is not one. The copy therefore takes over
// the accepted contents that the source's base lists, where it has other ones (rule B10).

import (
	"context"
	"crypto/sha256"
	"io"
	"slices"
	"sync"

	"github.com/zeoraid/raidstorage/internal/mirror/blobaccept"
)

// HasCopiedAccepted reports whether CopyAccepted has nothing to do for from. It accesses no store.
func (privateAPI) HasCopiedAccepted(ar *Archiver, from *Point) bool {
	return slices.Equal(ar.copiedAccepted, from.base.Accepted)
}

// CopyAccepted replaces each blob in the archive of ar for which an operator has accepted other contents in from, and
// reports whether there was one. It skips those that from cannot deliver, and calls damaged for each, one call at a time.
// It must follow a successful [Archiver.Sync] of from, and must not overlap another.
func (api privateAPI) CopyAccepted(ctx context.Context, ar *Archiver, from *Point, damaged func()) (replaced bool, err error) {
	if api.HasCopiedAccepted(ar, from) {
		return false, nil
	}
	known, err := ar.Blobs(ctx)
	if err != nil {
		return false, err
	}
	suspects, err := from.acceptedThatMayDiffer(ctx, known)
	if err != nil {
		return false, err
	}
	var mu sync.Mutex
	var differing []blobaccept.Blob
	err = parallel(ctx, suspects, func(ctx context.Context, use blobUse) error {
		sum, err := from.a.plainSum(ctx, use.blobRef)
		mu.Lock()
		defer mu.Unlock()
		if isDamage(err) {
			damaged()
			return nil
		}
		if id := use.id(); err == nil && known.find(id.OID, id.TID).blob.name.hash != known.a.keys.blobHash(sum[:]) {
			differing = append(differing, blobaccept.Blob{OID: uint64(id.OID), TID: uint64(id.TID), SHA256: sum})
		}
		return err
	})
	if err == nil && len(differing) > 0 {
		err = ar.synced.storeAccepted(ctx, differing)
	}
	if err != nil {
		return false, err
	}
	ar.copiedAccepted = from.base.Accepted
	return len(differing) > 0, nil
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
