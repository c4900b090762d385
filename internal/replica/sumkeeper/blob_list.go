package sumkeeper

import (
	"cmp"

	"github.com/zeoraid/raidstorage/storage"
)

// BlobRange selects the blobs for [Keeper.ListBlobs].
type BlobRange struct {
	After   BlobDigest  // the last blob of the previous page, or zero
	Through storage.TID // later blobs are left out
}

// BlobDigest describes the contents of one blob.
type BlobDigest struct {
	OID, TID uint64
	// Sum is a digest of the blob's recorded sums, or else of those that its file would get. It is 0 if that is unreadable.
	Sum uint64
	// Unsummed means that Sum does not come from recorded sums.
	Unsummed bool `json:",omitempty"`
}

// Compare orders blobs by object, and then by transaction.
func (b BlobDigest) Compare(other BlobDigest) int {
	return cmp.Or(cmp.Compare(b.OID, other.OID), cmp.Compare(b.TID, other.TID))
}

// BlobPage is a part of a backend's blob files, in order. It is empty at their end.
type BlobPage struct{ Blobs []BlobDigest }
