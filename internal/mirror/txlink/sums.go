package txlink

import (
	"context"
	"crypto/sha256"
)

// SumKeeper manages the sums with which a file backend checks its reads; see package heal.
type SumKeeper interface {
	// Coverage reports how much of the data has sums. It does not wait for the disk, but keeps the count of
	// the blobs up to date in the background.
	Coverage(ctx context.Context) (Coverage, error)
	// Adopt records sums for a part of the data that has none. The caller repeats it, with the returned
	// cursor, until the result is Done; the sums have then been saved. No pack may run in between.
	Adopt(ctx context.Context, a Adoption) (Adopted, error)
	// CheckFiles reads the backend's auxiliary files from the disk, and rewrites the damaged ones if it can and the
	// heal.Mode of ctx allows it. Their faults go to the backend's heal.Peers, and are no error.
	CheckFiles(ctx context.Context) error
}

// Coverage describes the sums of one backend.
type Coverage struct {
	Bytes, Covered int64 // of the log
	// Uncompared means that the backend has data that another program or an earlier version has written or
	// rewritten, and that no adoption with Agreed and Blobs has been completed since.
	Uncompared bool
	// Rewritten means that another program has changed data that had sums, and no adoption with Trust has followed.
	Rewritten bool
	// Bare means that the log was opened without a file of sums, and no adoption with Trust has followed.
	Bare bool `json:",omitempty"`
	// BareBlobs means that the log was opened beside blobs without a table of sums, and they have not been adopted since.
	BareBlobs bool `json:",omitempty"`
	// Blobs is nil until the blobs have been counted. Version 0.7 never counts them.
	Blobs *BlobCount `json:",omitempty"`
}

// BlobCount is the number of blob files, and of those among them that lack sums.
type BlobCount struct{ Total, Unsummed int64 }

// Adoption describes what a verification has established about one backend.
type Adoption struct {
	Through uint64 // the last transaction that was verified
	// Agreed means that another backend has the same transactions, and that the pointers of this one are
	// right. Otherwise only transactions that pass their own checksum are adopted.
	Agreed bool
	Blobs  bool     // whether the contents of the blobs were compared too
	Except []uint64 // sorted tids for which Agreed does not hold
	Cursor int64    // from the previous call; at first 0, or BlobsOnly
	// Whole means that all of the data was read with checks since the backend was opened.
	Whole bool `json:",omitempty"`
	// Steady means that no transaction has differed at its first reading, so the sums may come from that read.
	Steady bool `json:",omitempty"`
	// Compare replaces a verification of the blobs: the backend itself compares those that lack sums with the in-sync
	// backends. It then reads nothing that has sums.
	Compare bool `json:",omitempty"`
	// Trust makes the call only end [Coverage.Rewritten].
	Trust bool
	// Chosen, with Trust, means that an operator has chosen the backend's files, so that replaced blobs are right.
	Chosen bool `json:",omitempty"`
	// ListAfter makes the call only return the page of blobs that follows this one, up to Through.
	ListAfter *BlobDigest `json:",omitempty"`
	// Inherit, a heal.Fault.Sums of another backend, makes the call only give those sums to a copy of that damaged blob.
	Inherit string `json:",omitempty"`
	// Copied, with Inherit, makes the source of a resync record that the target has inherited the sums of its damaged blob.
	Copied bool `json:",omitempty"`
	// Copy makes the call a step in the confirmation of a byte copy. Version 0.7 ignores it, and never answers Equal.
	Copy *CopyCheck `json:",omitempty"`
}

// CopyCheck describes the byte copy of a log without sums (rule V19).
type CopyCheck struct {
	Step CopyStep
	// The logcopy.Prefix of the target after the copy:
	End    int64
	Last   uint64
	Digest [sha256.Size]byte

	Blobs []BlobDigest `json:",omitempty"` // of the target, for RereadBlobs
}

// CopyStep is a step of that confirmation. The values are part of the protocol between hosts.
type CopyStep string

const (
	// MarkTarget sets [Coverage.Uncompared].
	MarkTarget CopyStep = "mark target"
	// RereadLog continues the second read of the source's log. When it is Done, the sums were adopted if they are Equal.
	RereadLog CopyStep = "reread log"
	// RereadBlobs does that for the first of the blobs, and returns their number as the cursor.
	RereadBlobs CopyStep = "reread blobs"
	// SettleTarget ends [Coverage.Uncompared] if the log still begins with the copy and has no gap, and then answers Equal.
	SettleTarget CopyStep = "settle target"
	// SettleSource also requires that the copy has found the index right.
	SettleSource CopyStep = "settle source"
)

// BlobsOnly is the first cursor of an adoption that skips the log.
const BlobsOnly = -1

// Adopted is the result of one call of [SumKeeper.Adopt], which reads a few MiB, or one large transaction.
type Adopted struct {
	Cursor int64
	Bytes  int64 // that were read, for a rate limit
	Done   bool
	Page   *BlobPage `json:",omitempty"` // for Adoption.ListAfter; nil from version 0.7
	// Inherited means that the backend has a copy of the blob of Adoption.Inherit.
	Inherited bool `json:",omitempty"`
	Equal     bool `json:",omitempty"` // see CopyStep
}

// SetSumKeeper makes [SumKeeperOf] return k. The storage must not be in use yet.
func SetSumKeeper(l *Link, k SumKeeper) { l.sumKeeper = k }

// SumKeeperOf returns the keeper of the sums of s, or nil if s has none. S is as for [Of].
func SumKeeperOf[S any](s S) SumKeeper {
	if k, ok := any(s).(SumKeeper); ok {
		return k
	}
	if l := Of(s); l != nil {
		return l.sumKeeper
	}
	return nil
}
