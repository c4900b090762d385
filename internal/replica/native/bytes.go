package native

import (
	"context"
	"crypto/sha256"
	"iter"

	"github.com/zeoraid/raidstorage/storage"
)

// ByteCopier is a file backend whose log can be copied as bytes to a file that is a prefix of it (rule V17).
type ByteCopier interface {
	// Prefix describes the whole log. It returns the zero value if the backend cannot receive bytes.
	Prefix(ctx context.Context) (Prefix, error)
	// ReadBytes yields the log that follows a prefix, up to the transaction through. It yields nothing if the
	// log begins otherwise. It ends early, even within a transaction, at data that is damaged. It passes data without sums only
	// in a log that counts as uncompared, and only up to its first flaw (rule V19).
	ReadBytes(ctx context.Context, after Prefix, through storage.TID) iter.Seq2[Piece, error]
	// AppendBytes durably appends the complete transactions among pieces, and returns the last tid of the log.
	// After an error, the log has a prefix of them.
	AppendBytes(ctx context.Context, pieces iter.Seq[Piece]) (storage.TID, error)
}

// Prefix identifies the bytes at the start of a file. Its field names are part of the protocol between hosts.
type Prefix struct {
	End    int64
	Last   storage.TID
	Digest [sha256.Size]byte // of the block sums
}

// MaxPiece bounds [Piece.Data].
const MaxPiece = 4 << 20

// Piece is a step of a byte copy. It is valid until the next one.
type Piece struct {
	Extent
	Data []byte // whole transactions, or a part of a single one
	// Record, if not nil, replaces the other fields. It has a blob or may have lost one, and precedes the bytes of
	// its transaction. It has data only if that may be the encoded record of a blob.
	Record *storage.Record
}

// Extent describes [Piece.Data]. Its layout is part of the protocol between hosts.
type Extent struct {
	Pos          int64
	Left         int64       // about the number of bytes that follow
	Last         storage.TID // the transaction that ends with the data, or 0
	Transactions uint32      // that end in it
	Sum          uint32      // CRC-32C
	Python2      bool
}
