// Package sumkeeper is the interface through which a mirror manages the sums of a file backend. The backend checks each
// read against them; package heal describes what follows if that fails.
//
// # How a blob gets its sums
//
// A backend computes the sums of each blob that it writes itself: in a commit or a resync (Stage in package blobstore), an undo
// (InstallEarlier) or a repair (Repair.Place). See TestEveryWayToStoreABlobRecordsItsSums there.
//
// A blob that another program has written, or whose sums were lost, has none. To record sums for such data is to adopt it.
// That needs evidence that the data is right (rule Q5), and each kind of evidence has a method, whose comment names its test:
//
//   - A verification has found the blob equal on another backend: [Keeper.AdoptVerified].
//   - The backend itself finds it equal on an in-sync backend: [Keeper.AdoptMatching].
//   - A second read of it equals the copy that a resync has made: [CopyConfirmer.RereadBlobs].
//
// Existing sums follow their blob, so that damage never gets new ones (rule V16):
//
//   - A copy of a damaged blob arrives with the sums of the lost contents.
//   - A saved log and a salvaged file get the sums of the original: Store.Save and Salvage.Transfer in package blobstore.
//   - The first open moves the table of version 0.7: released.go there, and TestMoveOfTheReleasedTableSurvivesACrashAtEachStep.
//
// Only an operator can have them replaced, with -accept-damage: accept_blob.go in package verify, and
// TestBlobWithoutAnIntactCopyCanBeAccepted.
//
// Package filestorage implements the methods, and internal/server/hosts/remote carries them to other hosts. The tests named
// below are in tests/mirrortests. TestAdoptionProtocol in tests/compat shows the effect of each method on real files.
package sumkeeper

import (
	"context"

	"github.com/zeoraid/raidstorage/internal/replica/heal"
)

// Keeper manages the sums of one backend.
type Keeper interface {
	// Coverage reports how much of the data has sums. It does not wait for the disk, but keeps the count of
	// the blobs up to date in the background.
	Coverage(ctx context.Context) (Coverage, error)
	// ListBlobs returns the next page of blobs with their digests, for a comparison with another backend. It changes
	// nothing. See TestFilesCopiedOverAForcedBackendPrevailOverItsOldSums.
	ListBlobs(ctx context.Context, r BlobRange) (*BlobPage, error)
	// CheckFiles reads the backend's auxiliary files from the disk, and rewrites the damaged ones if it can and the
	// heal.Mode of ctx allows it. Their faults go to the backend's heal.Peers, and are no error.
	CheckFiles(ctx context.Context) error

	// AdoptVerified makes one step in recording sums for the log and the blobs that v confirms. The first cursor is 0.
	// See TestVerificationOfFilesCopiedByHandReadsEachOnce, and for the contents of v TestAdoptionExcludesWhatNoOtherBackendConfirms.
	AdoptVerified(ctx context.Context, v Verification, cursor int64) (Progress, error)
	// AdoptMatching makes one step in recording sums without a verification: for the transactions that pass their own
	// checksum, and for the blobs that match those of an in-sync backend (rule Q11). It skips data that has sums. The
	// first cursor is 0, the position of a transaction, or [BlobsOnly].
	// See TestBlobsThatLoseTheirSumsGetThemBackWithoutAScrub.
	AdoptMatching(ctx context.Context, cursor int64) (Progress, error)

	// Trust ends [Coverage.Rewritten] and [Coverage.OpenedWithoutSums], and records no sums. chosen means that an operator has chosen
	// the backend's files, so the old sums of replaced blobs are dropped.
	// See TestFilePackedOfflineServesWithoutOperator and TestForcedBlobsOfOtherSizesAreNotComparedByTheirOldSums.
	Trust(ctx context.Context, chosen bool) error

	// MarkCut gives the backend's cut copy of a blob the sums of the whole one, so that it fails its checks from then on
	// (rule V14). See TestCutBlobStaysDamagedAfterTheWholeCopyHasLeft.
	MarkCut(ctx context.Context, cut heal.CutBlob) error

	CopyConfirmer
}

// Verification describes what a verification has established about one backend.
type Verification struct {
	Through uint64 // the last transaction that was verified
	// Agreed means that another backend has the same transactions, and that the pointers of this one are
	// right. Otherwise only transactions that pass their own checksum are adopted.
	Agreed bool
	Blobs  bool     // whether the contents of the blobs were compared too
	Except []uint64 // sorted tids for which Agreed does not hold
	// Whole means that all of the data was read with checks since the backend was opened.
	Whole bool
	// Steady means that no transaction has differed at its first reading, so the sums may come from that read.
	Steady bool
}

// Progress is the result of one step, which reads a few MiB, or one large transaction. The caller repeats the call with
// Cursor until it is Done; an adoption has then saved the sums. No pack may run in between.
type Progress struct {
	Cursor int64
	Bytes  int64 // that were read, for a rate limit
	Done   bool
}

// BlobsOnly is the first cursor of an adoption that skips the log.
const BlobsOnly = -1
