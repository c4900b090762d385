package compare

import (
	"context"
	"errors"

	"github.com/zeoraid/raidstorage/internal/replica/sumkeeper"
	"github.com/zeoraid/raidstorage/storage"
)

// BlobMatch is the result of comparing one blob of a source with a target.
type BlobMatch int

// The results.
const (
	BlobEqual BlobMatch = iota
	BlobDiffers
	BlobConflicts // the recorded sums differ, which decay does not explain
	BlobAbsent    // from the target
)

// Blobs calls visit for each blob file of source up to through, until that fails. Each side describes its files where
// they are, many in one call. The error is [errors.ErrUnsupported] if one of them cannot.
func Blobs(ctx context.Context, source, target sumkeeper.Keeper, through storage.TID, visit func(BlobID, BlobMatch) error) error {
	ours, theirs := blobCursor{keeper: source, through: through}, blobCursor{keeper: target, through: through}
	var other sumkeeper.BlobDigest
	for hasMore := true; ; {
		b, ok, err := ours.next(ctx)
		for ok && hasMore && other.Compare(b) < 0 {
			other, hasMore, err = theirs.next(ctx)
		}
		if !ok || err != nil {
			return err
		}
		match := BlobEqual
		switch {
		case other.Compare(b) != 0:
			match = BlobAbsent
		case other.Sum == b.Sum:
		case other.Unsummed || b.Unsummed:
			match = BlobDiffers
		default:
			match = BlobConflicts
		}
		if err := visit(BlobID{storage.OID(b.OID), storage.TID(b.TID)}, match); err != nil {
			return err
		}
	}
}

// HasBlobs reports whether s is known to have a blob file up to through.
func HasBlobs(ctx context.Context, s sumkeeper.Keeper, through storage.TID) bool {
	_, found, _ := (&blobCursor{keeper: s, through: through}).next(ctx)
	return found
}

// SumsAllBlobs reports whether c, which may be nil, shows that each blob has a sum, and was committed or compared.
func SumsAllBlobs(c *sumkeeper.Coverage) bool {
	return c != nil && !c.UncomparedImport && c.Blobs != nil && c.Blobs.Unsummed == 0
}

type blobCursor struct {
	keeper  sumkeeper.Keeper
	through storage.TID
	last    sumkeeper.BlobDigest
	rest    []sumkeeper.BlobDigest
}

func (c *blobCursor) next(ctx context.Context) (b sumkeeper.BlobDigest, ok bool, _ error) {
	if len(c.rest) == 0 {
		page, err := c.keeper.ListBlobs(ctx, sumkeeper.BlobRange{After: c.last, Through: c.through})
		if err == nil && page == nil {
			err = errors.ErrUnsupported
		}
		if err != nil || len(page.Blobs) == 0 {
			return b, false, err
		}
		c.rest = page.Blobs
	}
	c.last, c.rest = c.rest[0], c.rest[1:]
	return c.last, true, nil
}
