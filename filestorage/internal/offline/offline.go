// Package offline checks, dumps and salvages a Data.fs that may be damaged anywhere. It reads the file as it is,
// without a storage, and never modifies it. Package filestorage documents the tools and their types for users.
//
// The files:
//
//   - walker.go splits the file into transactions and damaged regions, and sectors.go reads past bad sectors.
//   - inspect.go has the state that the tools share, and consults the checksums.
//   - check.go, dump.go, recover.go with recover_write.go, and rechecksum.go are the tools.
package offline

import (
	"context"
	"io"

	"github.com/zeoraid/raidstorage/filestorage/internal/rebuild"
	"github.com/zeoraid/raidstorage/internal/format/oidindex"
	"github.com/zeoraid/raidstorage/storage"
)

// Tools runs the tools. Its functions read the files that a storage keeps beside the data file at path.
type Tools struct {
	// ReadIndex returns the saved index and the end of the log that it covers, or nil if there is none.
	ReadIndex func(path string) (x *oidindex.Index, end int64, err error)
	// IsFence reports whether a running or interrupted byte copy has written the status 'c' at pos.
	IsFence func(path string, pos int64) (bool, error)
	// OpenAudit opens the block sums. r reads the data file.
	OpenAudit func(ctx context.Context, path, blobDir string, r io.ReaderAt) (Audit, error)
	// WrapDisk, if not nil, wraps the reads through the page cache, and the direct ones. Only tests set it.
	WrapDisk func(file io.ReaderAt, direct bool) io.ReaderAt
}

// Audit compares a data file with the sums beside it, if they belong to it.
type Audit interface {
	// FirstDamaged returns the offset of the first failing block that has bytes between from and to. b is the
	// block's state, or nil if damage hides the transaction in which it begins. An iterator would cost
	// allocations for each transaction.
	FirstDamaged(ctx context.Context, from, to int64) (off int64, b *rebuild.Block, found bool)
	// ForeignBlobSums reports whether the sums of the blobs belong to another log.
	ForeignBlobSums() bool
	Close() error
}

// Options has the fields of filestorage.InspectOptions.
type Options struct {
	Found        func(Finding)
	Progress     func(done, total int64)
	Opaque       bool
	Live         bool
	BlobDir      string
	BlobFile     func(storage.OID, storage.TID) string
	FreshBlobDir string
	WholeOnly    bool
	JSON         bool
}

// Report is converted to filestorage.Report.
type Report struct {
	Size         int64
	Transactions int64
	Records      int64
	Objects      int64
	Findings     int64
	Warnings     int64
	Blobs        int64
	LostBytes    int64
}

// Finding is converted to filestorage.Finding.
type Finding struct {
	Kind    string
	Offset  int64
	Length  int64
	TID     storage.TID
	OID     storage.OID
	Object  bool
	Warning bool
	Text    string
}

// Values of Finding.Kind.
const (
	kindMagic      = "magic"
	kindTruncated  = "truncated"
	kindUnfinished = "unfinished"
	kindLength     = "length"
	kindStatus     = "status"
	kindTID        = "tid"
	kindRecord     = "record"
	kindChecksum   = "checksum"
	kindDamaged    = "damaged"
	kindPrevious   = "previous"
	kindBack       = "back"
	kindIndex      = "index"
	kindPickle     = "pickle"
	kindDangling   = "dangling"
	kindBlob       = "blob"
	kindOrphan     = "orphan"
	kindTemporary  = "temporary"
	kindUnreadable = "unreadable"
	kindLost       = "lost"
)
