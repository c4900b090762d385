package inventory

import (
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/sha256"
	"encoding/binary"

	"github.com/zeoraid/raidstorage/storage"
)

// Digester is an inventory that hashes its log where it is stored. Equal digests spare a verification the
// transfer and the comparison of the records. Digests that differ are no evidence: the records decide.
type Digester interface {
	// Digest returns the digests of the next transactions, and counts as a scan of them. It may stop at any
	// transaction, for example at a malformed one. Once it returns none, the caller iterates over the rest.
	Digest(ctx context.Context, req DigestRequest) ([]Digest, error)
	// Local reports whether [DigestRequest.Visit] and [DigestRequest.VisitBlob] can be used.
	Local() bool
}

// MaxDigests is the most digests that one call returns.
const MaxDigests = 1 << 12

// DigestRequest selects a part of a log. Its field names are part of the protocol between hosts.
type DigestRequest struct {
	After, Through storage.TID
	Limit          Limit
	// Visit, if not nil, receives each record. It must not retain data, which is nil for a deletion.
	Visit func(oid storage.OID, data []byte) `json:"-"`

	Blobs BlobDepth `json:",omitempty"`
	// VisitBlob, if not nil, receives the blobs that the digests cover, in the order of their transactions.
	VisitBlob func(Blob) `json:"-"`
	SHA256    bool       `json:"-"` // whether it needs Blob.SHA256
}

// BlobDepth is how much a digest says about blobs. Its values are part of the protocol between hosts.
type BlobDepth uint8

// The depths.
const (
	NoBlobs BlobDepth = iota
	BlobPresence
	BlobContents
)

// Blob describes a blob that has passed its check.
type Blob struct {
	OID    storage.OID
	TID    storage.TID
	Size   int64
	SHA256 [sha256.Size]byte
}

// Sum is a result of [Hasher].
type Sum = [sumLen]byte

// Digest describes a transaction. Its layout is part of the protocol between hosts.
type Digest struct {
	TID            storage.TID
	Sum            Sum
	Records, Bytes int64
	// Examine is set if equal sums do not suffice, because the transaction is damaged, or has blobs that they do not cover.
	Examine bool
}

const (
	sumLen    = 16
	chunkSize = 16 << 10
)

// Hasher computes [Digest.Sum], in a way that is part of the protocol between hosts.
//
// The hash is GMAC with a constant key. That detects accidents, not forgeries. It is the standard library's
// one stable 128-bit hash that processors compute at the speed of memory, so it adds no dependency.
type Hasher struct {
	gmac  cipher.AEAD
	nonce [12]byte
	sum   [sumLen]byte
	chunk []byte // begins with the sum of the previous chunk, if there is one
}

// NewHasher returns a hasher. It fails in FIPS 140-only mode.
func NewHasher() (*Hasher, error) {
	block, err := aes.NewCipher(make([]byte, aes.BlockSize))
	if err != nil {
		return nil, err
	}
	gmac, err := cipher.NewGCM(block)
	return &Hasher{gmac: gmac, chunk: make([]byte, 0, chunkSize)}, err
}

// Reset starts a new hash.
func (h *Hasher) Reset() { h.chunk = h.chunk[:0] }

// Write implements [io.Writer].
func (h *Hasher) Write(b []byte) (int, error) {
	h.write(b)
	return len(b), nil
}

// Begin starts the hash of a transaction.
func (h *Hasher) Begin(meta *storage.Meta) {
	h.Reset()
	h.add(uint64(meta.TID), meta.User)
	h.add(uint64(meta.Status), meta.Description)
	h.add(0, meta.Extension)
}

// AddRecord adds the next record. A deletion has no data.
func (h *Hasher) AddRecord(oid storage.OID, data []byte) { h.add(uint64(oid), data) }

func (h *Hasher) add(number uint64, data []byte) {
	var header [16]byte
	binary.BigEndian.PutUint64(header[:], number)
	binary.BigEndian.PutUint64(header[8:], uint64(len(data)))
	h.write(header[:])
	h.write(data)
}

func (h *Hasher) write(b []byte) {
	for len(h.chunk)+len(b) > chunkSize {
		n := chunkSize - len(h.chunk)
		h.chunk, b = append(h.chunk, b[:n]...), b[n:]
		sum := h.Sum()
		h.chunk = append(h.chunk[:0], sum[:]...)
	}
	h.chunk = append(h.chunk, b...)
}

// Sum returns the hash so far.
func (h *Hasher) Sum() Sum {
	return Sum(h.gmac.Seal(h.sum[:0], h.nonce[:], nil, h.chunk))
}
