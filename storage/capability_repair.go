package storage

import (
	"context"
	"crypto/sha256"
	"io"

	"github.com/zeoraid/raidstorage/internal/base/readers"
)

// Mender is a storage that can repair corrupted data in place, from a replica that is known
// to be good.
//
// Before it replaces anything, the storage rereads the data under its commit lock. If the
// data is not what the caller described, it changes nothing and returns an [*InvalidError].
// During a pack it returns a [*BusyError].
//
// A repair changes no other data. The old contents are first saved durably in a file. After
// a crash, the storage holds either the old bytes or the new bytes, at the latest when it is
// next opened. No method retains a slice that is passed to it.
type Mender interface {
	// CheckRecord validates the format of a record's data, without reading the storage. It
	// returns an error if data cannot be a record. whole is false if data is a valid record
	// followed by extra bytes.
	CheckRecord(data []byte) (whole bool, err error)
	// MendRecord repairs the last record of oid in transaction tid. The record must
	// currently hold damaged, which is replaced by good; both must have the same length.
	// MendRecord returns the location of the saved damaged data. It also returns an
	// [*InvalidError] if the record has no data of its own and points to an earlier record.
	// ctx applies only until the first byte is replaced.
	MendRecord(ctx context.Context, oid OID, tid TID, damaged, good []byte) (kept string, err error)
	// BlobStamp returns a value that identifies the current version of a blob file. The
	// value changes whenever the file is modified through the operating system. It is empty
	// if the file does not exist.
	BlobStamp(ctx context.Context, oid OID, tid TID) (string, error)
	// StageBlob copies the replacement for a damaged blob, and verifies that the copy
	// matches good. It holds no lock.
	StageBlob(ctx context.Context, oid OID, tid TID, good BlobSum, blob io.Reader) (BlobMend, error)
}

// Prover is a storage with transaction checksums. It can verify that a transaction is
// unchanged since its commit without consulting another replica.
type Prover interface {
	// Prove reads transaction tid from disk and verifies its checksum. If with is not nil,
	// Prove returns the result that it would get if the transaction's last record of that
	// object held with.Data.
	Prove(ctx context.Context, tid TID, with *Record) (Proof, error)
}

// Proof is the result of verifying a transaction's checksum.
type Proof int

// Results of a checksum verification.
const (
	ProofNone  Proof = iota // inconclusive: no checksum, or copied from a source where it may already have been damaged
	ProofRight              // the transaction is unchanged since it was committed
	ProofWrong              // the transaction has changed since it was written
)

// BlobMend is a staged replacement for a damaged blob. It is not safe for concurrent use.
type BlobMend interface {
	// Place installs the replacement. damaged is the [Mender.BlobStamp] of the file to
	// replace, or empty if the file is missing. Place returns the location of the saved old
	// file. Its duration does not depend on the size of the blob.
	Place(ctx context.Context, damaged string) (kept string, err error)
	// Discard removes the replacement, unless it has been installed.
	Discard()
}

// BlobSum identifies the contents of a blob.
type BlobSum struct {
	Size   int64
	SHA256 [sha256.Size]byte
}

// SumBlob reads blob to its end and returns its size and SHA-256 digest.
func SumBlob(ctx context.Context, blob io.Reader) (BlobSum, error) {
	h := sha256.New()
	n, err := io.Copy(h, readers.WithContext(ctx, blob))
	return BlobSum{Size: n, SHA256: [sha256.Size]byte(h.Sum(nil))}, err
}
