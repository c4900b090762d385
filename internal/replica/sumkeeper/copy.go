package sumkeeper

import (
	"context"
	"crypto/sha256"

	"github.com/zeoraid/raidstorage/storage"
)

// CopyConfirmer confirms the byte copy of a log without sums (rule V19). The target has the sums of the bytes that it has
// received, but the source may have misread them. The source therefore reads its data again, and adopts it if the sums
// are equal. The methods are in the order of their use.
// See TestFirstFillIsCheckedAfterTwoReads and TestFirstFillThatHasMisreadItsSourceIsReported.
type CopyConfirmer interface {
	// MarkTarget sets [Coverage.UncomparedImport] before the copy. See TestCanceledFirstFillLeavesItsTargetUncompared.
	MarkTarget(ctx context.Context) error
	// RereadLog makes one step of the source's second read of its log.
	RereadLog(ctx context.Context, c Copy) (LogReread, error)
	// RereadBlobs makes the source read the first few of the target's blobs again, and adopt those that are equal.
	RereadBlobs(ctx context.Context, c Copy, blobs []BlobDigest) (BlobsReread, error)
	// SettleTarget ends [Coverage.UncomparedImport] if the log still begins with the copy, and all of it has sums.
	SettleTarget(ctx context.Context, c Copy) (settled bool, _ error)
	// SettleSource is like SettleTarget, but also requires that the copy has found the index right.
	// See TestFirstFillFindsAWrongIndex.
	SettleSource(ctx context.Context, c Copy) (settled bool, _ error)
}

// Copy is the native.Prefix of the target after the copy.
type Copy struct {
	End    int64
	Last   storage.TID
	Digest [sha256.Size]byte
}

// LogReread is the result of [CopyConfirmer.RereadLog].
type LogReread struct {
	Progress
	Equal bool // it is Done, and the log has the sums of the copy
}

// BlobsReread is the result of [CopyConfirmer.RereadBlobs].
type BlobsReread struct {
	Count int64 // of the blobs that were handled
	Bytes int64 // that were read
	Equal bool  // all of those blobs have the sums of their copies
}
