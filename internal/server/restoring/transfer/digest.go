package transfer

import (
	"context"
	"encoding/binary"
	"errors"
	"io"

	"github.com/cespare/xxhash/v2"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/storage"
)

// digester computes the digests of transactions, one at a time. A copy computes them from what it
// reads from the source, and again from the destination. The source is thus read once, which matters
// for a remote one, and may be packed before the comparison. Digests are the same in every process,
// because a [digestFile] stores them.
//
// A digest omits what a ZEO server need not preserve: the bytes of the extension, the order of
// records, and all but the last record of an object in a transaction.
type digester struct {
	dest    location.Kind
	records map[storage.OID]*recordSum // of the current transaction
	damaged func(compare.BlobID)       // called by read
	buf     []byte                     // for drain
}

type recordSum struct {
	data, blob uint64
	blobBytes  int64
	isBlob     bool // the record is of the blob class
	opened     bool // blob and blobBytes describe what has been read
	reused     bool // from another blob directory
}

func (c *copier) newDigester() *digester {
	return &digester{dest: c.Dest.Kind, damaged: c.reportDamaged}
}

// coversBlob reports whether a digest includes the blob of a record that is not of the blob class.
func (d *digester) coversBlob(data []byte) bool {
	// A client of runzeo does not see a blob whose record is evidently of another class. An archive
	// may keep the blob of an encrypted record that the source has lost, and has its own hashes.
	return d.dest == location.File || d.dest == location.Server && pickleref.Opaque(data)
}

// hashedBlob hashes a blob as it is read.
type hashedBlob struct {
	io.ReadCloser
	hash *xxhash.Digest
	sum  *recordSum
}

func (b hashedBlob) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	b.hash.Write(p[:n])
	b.sum.blob = b.hash.Sum64()
	b.sum.blobBytes += int64(n)
	return n, err
}

func hashWords(a, b, c uint64) uint64 {
	var buf [24]byte
	binary.BigEndian.PutUint64(buf[0:], a)
	binary.BigEndian.PutUint64(buf[8:], b)
	binary.BigEndian.PutUint64(buf[16:], c)
	return xxhash.Sum64(buf[:])
}

func hashRecord(rec storage.Record) uint64 {
	return hashWords(uint64(rec.TID), uint64(rec.OID), xxhash.Sum64(rec.Data))
}

// observe returns txn with records and blobs that are hashed as they are read. The caller must
// read all records, and then call finish.
func (d *digester) observe(txn *storage.Transaction) *storage.Transaction {
	out := *txn
	if d.records == nil || len(d.records) > 1<<10 { // clearing takes as long as the map's largest size
		d.records = make(map[storage.OID]*recordSum)
	}
	clear(d.records)
	out.Records = func(yield func(storage.Record, error) bool) {
		for rec, err := range txn.Records {
			if err == nil {
				rec = d.observeRecord(rec)
			}
			if !yield(rec, err) {
				return
			}
		}
	}
	return &out
}

func (d *digester) observeRecord(rec storage.Record) storage.Record {
	sum := &recordSum{data: hashRecord(rec), isBlob: pickleref.IsBlob(rec.Data)}
	if open := rec.OpenBlob; open != nil && (sum.isBlob || d.coversBlob(rec.Data)) {
		rec.OpenBlob = func(ctx context.Context) (io.ReadCloser, error) {
			blob, err := open(ctx)
			if err != nil || sum.opened { // an archiver reads a large blob twice
				return blob, err
			}
			if existing, ok := blob.(*blobdir.Existing); ok {
				sum.opened = true
				sum.reused = true
				sum.blob = existing.Hash
				sum.blobBytes = existing.Size
				return blob, nil
			}
			sum.opened, sum.blob = true, xxhash.Sum64(nil)
			return hashedBlob{blob, xxhash.New(), sum}, nil
		}
	}
	d.records[rec.OID] = sum
	return rec
}

// finish returns the digest of the observed transaction, and the size of its blobs. The digest
// covers the blobs that were opened, except those in omit.
func (d *digester) finish(meta storage.Meta, omit blobSet) (digest uint64, blobBytes int64) {
	digest = hashWords(uint64(meta.TID), xxhash.Sum64(meta.User), xxhash.Sum64(meta.Description))
	for oid, sum := range d.records {
		if !sum.opened || omit[compare.BlobID{OID: oid, TID: meta.TID}] {
			digest += sum.data
			continue
		}
		digest += hashWords(sum.data, sum.blob, uint64(sum.blobBytes))
		blobBytes += sum.blobBytes
	}
	return digest, blobBytes
}

type blobSet map[compare.BlobID]bool

// read observes txn, and reads its records and blobs. It returns the blobs that are missing.
func (d *digester) read(ctx context.Context, txn *storage.Transaction) (missing []compare.BlobID, _ error) {
	for rec, err := range d.observe(txn).Records {
		if err == nil && rec.OpenBlob != nil {
			var damaged bool
			if damaged, err = d.drain(heal.ForCopy(ctx), rec); damaged {
				d.damaged(compare.BlobID{OID: rec.OID, TID: rec.TID})
			}
		}
		if errtype.Is[*storage.NotFoundError](err) || err == nil && rec.OpenBlob == nil && d.records[rec.OID].isBlob {
			missing = append(missing, compare.BlobID{OID: rec.OID, TID: rec.TID})
		} else if err != nil {
			return nil, err
		}
	}
	return missing, nil
}

// drain reads the blob of rec, with fewer system calls than a copy to [io.Discard].
func (d *digester) drain(ctx context.Context, rec storage.Record) (damaged bool, _ error) {
	blob, err := rec.OpenBlob(ctx)
	if err != nil {
		return false, err
	}
	if d.buf == nil {
		d.buf = make([]byte, 128<<10)
	}
	_, err = io.CopyBuffer(struct{ io.Writer }{io.Discard}, struct{ io.Reader }{blob}, d.buf)
	if heal.DamageOf(err) != nil {
		return true, blob.Close()
	}
	return false, errors.Join(err, blob.Close())
}
