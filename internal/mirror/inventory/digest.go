package inventory

import (
	"context"
	"crypto/aes"
	"crypto/cipher"
	"encoding/binary"

	"github.com/zeoraid/raidstorage/storage"
)

// Digester is an inventory that hashes its log where it is stored. Equal digests spare a verification the
// transfer and the comparison of the records. Digests that differ are no evidence: the records decide.
type Digester interface {
	// Digest returns the digests of the next transactions, and counts as a scan of them. It may stop at any
	// transaction, for example at a malformed one. Once it returns none, the caller iterates over the rest.
	Digest(ctx context.Context, req DigestRequest) ([]Digest, error)
	// Local reports whether [DigestRequest.Visit] can be used.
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
}

// Digest describes a transaction. Its layout is part of the protocol between hosts.
type Digest struct {
	TID            storage.TID
	Sum            [sumLen]byte
	Records, Bytes int64
	// Examine is set if equal sums do not suffice, because the transaction has blobs or is damaged.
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

// Begin starts the hash of a transaction.
func (h *Hasher) Begin(meta *storage.Meta) {
	h.chunk = h.chunk[:0]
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

// Sum returns the hash of the transaction so far.
func (h *Hasher) Sum() [sumLen]byte {
	return [sumLen]byte(h.gmac.Seal(h.sum[:0], h.nonce[:], nil, h.chunk))
}
