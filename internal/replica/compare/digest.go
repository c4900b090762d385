package compare

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"hash"
	"io"
	"iter"
	"maps"
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// Digest identifies a transaction or a record by its content. Membership records store the
// digests of transactions, so their computation must not change.
type Digest [sha256.Size]byte

// BlobID identifies the blob of one record.
type BlobID struct {
	OID storage.OID
	TID storage.TID
}

// Summary holds the digests of one transaction.
type Summary struct {
	TID storage.TID
	// Digest covers the tid, the user, the description and the last record of each oid. It omits
	// the status, which a pack changes, and the extension: that is a pickled dictionary, which
	// each ZEO server pickles again, so equal extensions can have different bytes.
	Digest  Digest
	Meta    Digest                     // covers only the tid, the user and the description
	Records map[storage.OID]Digest     // each covers the data, and the blob unless its file is lost
	Blobs   map[storage.OID]BlobRecord // for the records whose digest covers a blob

	Damaged bool // see [IsDamaged]

	packed    bool
	extension []byte
	lostBlobs []storage.OID
	opaque    []storage.OID // the records that have no blob here, and would not show that it is lost
}

// BlobRecord holds the separate digests of a record and its blob.
type BlobRecord struct {
	Data   Digest
	SHA256 [sha256.Size]byte // of the blob
}

// Summarize reads the records and blobs of txn, and returns their digests.
func Summarize(ctx context.Context, txn *storage.Transaction) (Summary, error) {
	s := Summary{TID: txn.TID, Damaged: IsDamaged(txn), Records: make(map[storage.OID]Digest)}
	for r, err := range txn.Records {
		if err == nil {
			err = s.add(ctx, r)
		}
		if err != nil {
			return s, err
		}
	}
	s.packed, s.extension = txn.Status == storage.StatusPacked, txn.Extension
	h := newTxnHash(txn.Meta)
	s.Meta = h.sum()
	for _, oid := range slices.Sorted(maps.Keys(s.Records)) {
		h.addRecord(oid, s.Records[oid])
	}
	s.Digest = h.sum()
	return s, nil
}

// txnHash computes the digest of a transaction. Each field is preceded by its length.
type txnHash struct {
	hash hash.Hash
	buf  []byte
}

func newTxnHash(meta storage.Meta) *txnHash {
	h, tid := &txnHash{hash: sha256.New()}, meta.TID.Bytes()
	h.add(tid[:], meta.User, meta.Description)
	return h
}

func (h *txnHash) add(fields ...[]byte) {
	h.buf = h.buf[:0]
	for _, field := range fields {
		h.buf = append(binary.BigEndian.AppendUint64(h.buf, uint64(len(field))), field...)
	}
	h.hash.Write(h.buf)
}

// addRecord must be called in ascending order of oids.
func (h *txnHash) addRecord(oid storage.OID, sum Digest) {
	b := oid.Bytes()
	h.add(b[:], sum[:])
}

func (h *txnHash) sum() Digest { return Digest(h.hash.Sum(nil)) }

// add adds a record. If its blob is lost or cannot be read, the digest covers only its data.
func (s *Summary) add(ctx context.Context, r storage.Record) error {
	s.Records[r.OID] = DataDigest(r.Data)
	if r.OpenBlob == nil {
		if pickleref.Opaque(r.Data) {
			s.opaque = append(s.opaque, r.OID)
		}
		return nil
	}
	blob, err := blobDigest(ctx, r)
	if errtype.Is[*storage.NotFoundError](err) {
		s.lostBlobs = append(s.lostBlobs, r.OID)
		return nil
	}
	if heal.IsConfined(err) { // omit the unreadable blob, which the backend has reported
		return nil
	}
	if err != nil {
		return err
	}
	if s.Blobs == nil {
		s.Blobs = make(map[storage.OID]BlobRecord)
	}
	s.Blobs[r.OID] = BlobRecord{Data: s.Records[r.OID], SHA256: [sha256.Size]byte(blob)}
	s.Records[r.OID] = recordDigest(r.Data, blob)
	return nil
}

// sameRecord reports whether s and other, which both have a record of oid, have the same one. A
// blob that one side has lost is not a difference (rule V9).
func (s Summary) sameRecord(other Summary, oid storage.OID) bool {
	if s.Records[oid] == other.Records[oid] {
		return true
	}
	a, hasA := s.Blobs[oid]
	b, hasB := other.Blobs[oid]
	return hasA && !hasB && a.Data == other.Records[oid] || hasB && !hasA && b.Data == s.Records[oid]
}

// DataDigest returns the digest of a record without a blob. Nil data, which marks a deletion,
// differs from empty data.
func DataDigest(data []byte) Digest { return recordDigest(data, nil) }

func recordDigest(data, blobDigest []byte) (sum Digest) {
	h := sha256.New()
	if data != nil {
		h.Write([]byte{1})
		h.Write(data)
	}
	h.Write(blobDigest)
	h.Sum(sum[:0])
	return sum
}

func blobDigest(ctx context.Context, r storage.Record) ([]byte, error) {
	blob, err := r.OpenBlob(ctx)
	if err != nil {
		return nil, err
	}
	defer blob.Close()
	h := sha256.New()
	if _, err := io.Copy(h, blob); err != nil {
		return nil, err
	}
	return h.Sum(nil), nil
}

// WithoutBlobs returns a copy of txn whose records have no blobs. Most comparisons ignore blobs:
// they can be large or lost on one side, and two transactions with the same tid do not differ in
// their blobs alone.
func WithoutBlobs(txn *storage.Transaction) *storage.Transaction {
	out, records := *txn, txn.Records
	out.Records = func(yield func(storage.Record, error) bool) {
		for r, err := range records {
			r.OpenBlob = nil
			if !yield(r, err) {
				return
			}
		}
	}
	return &out
}

// Cursor reads the summaries of a log one at a time. It is not safe for concurrent use.
type Cursor struct {
	next func() (Summary, error, bool)
	stop func()
}

// NewCursor returns a cursor over log. If filter is not nil, each transaction passes through it
// before it is summarized, and is skipped if the result is nil. The caller must close the cursor.
func NewCursor(ctx context.Context, log iter.Seq2[*storage.Transaction, error], filter func(*storage.Transaction) *storage.Transaction) *Cursor {
	next, stop := iter.Pull2(func(yield func(Summary, error) bool) {
		for txn, err := range log {
			var s Summary
			if err == nil {
				if filter != nil {
					txn = filter(txn)
				}
				if txn == nil {
					continue
				}
				s, err = Summarize(ctx, txn)
			}
			if !yield(s, err) || err != nil {
				return
			}
		}
	})
	return &Cursor{next, stop}
}

// Next returns the next summary. ok is false at the end of the log and after an error.
func (c *Cursor) Next() (s Summary, ok bool, err error) {
	s, err, ok = c.next()
	return s, ok && err == nil, err
}

// Close releases the iterator of the log.
func (c *Cursor) Close() { c.stop() }
