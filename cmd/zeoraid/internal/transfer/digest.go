package transfer

import (
	"context"
	"errors"
	"hash/maphash"
	"io"

	"github.com/zeoraid/raidstorage/internal/pickleref"
	"github.com/zeoraid/raidstorage/storage"
)

// digest summarizes a range of a log in constant memory. A copy computes it from what it reads
// from the source, and again from the destination. The source is thus read once, which matters for
// a remote one, and may be packed before the comparison.
//
// The digest omits what a ZEO server need not preserve: the bytes of the extension, the order of
// records, and all but the last record of an object in a transaction.
type digest struct {
	seed         maphash.Seed
	sum          uint64
	transactions int64
	records      map[storage.OID]recordSum // of the current transaction
	buf          []byte                    // for drain
}

type recordSum struct {
	data uint64
	blob *blobSum // nil for other objects
}

// blobSum hashes a blob.
type blobSum struct {
	hash   maphash.Hash
	size   int64
	opened bool
}

func (b *blobSum) Write(p []byte) (int, error) {
	b.size += int64(len(p))
	return b.hash.Write(p)
}

// observe returns txn with records and blobs that are hashed as they are read. The caller must
// read them all, and then call commit.
func (d *digest) observe(txn *storage.Transaction) *storage.Transaction {
	out := *txn
	if d.records == nil || len(d.records) > 1<<10 { // clearing takes as long as the map's largest size
		d.records = make(map[storage.OID]recordSum)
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

func (d *digest) observeRecord(rec storage.Record) storage.Record {
	sum := recordSum{data: maphash.Comparable(d.seed, [3]uint64{uint64(rec.TID), uint64(rec.OID), maphash.Bytes(d.seed, rec.Data)})}
	// A client of runzeo does not see a blob whose record is evidently of another class.
	if open := rec.OpenBlob; open != nil && (pickleref.IsBlob(rec.Data) || pickleref.Opaque(rec.Data)) {
		h := new(blobSum)
		h.hash.SetSeed(d.seed)
		sum.blob = h
		rec.OpenBlob = func(ctx context.Context) (io.ReadCloser, error) {
			blob, err := open(ctx)
			if err != nil || h.opened { // an archiver reads a large blob twice
				return blob, err
			}
			h.opened = true
			h.hash.WriteByte(1) // an empty blob differs from a missing one
			return struct {
				io.Reader
				io.Closer
			}{io.TeeReader(blob, h), blob}, nil
		}
	}
	d.records[rec.OID] = sum
	return rec
}

// commit adds the observed transaction to the digest, and returns the size of its blobs.
func (d *digest) commit(meta storage.Meta) (blobBytes int64) {
	d.transactions++
	d.sum += maphash.Comparable(d.seed, struct {
		tid               storage.TID
		user, description string
	}{meta.TID, string(meta.User), string(meta.Description)})
	for _, sum := range d.records {
		if sum.blob != nil && sum.blob.opened { // only one side may know that an encoded record has lost its blob
			sum.data = maphash.Comparable(d.seed, [2]uint64{sum.data, sum.blob.hash.Sum64()})
			blobBytes += sum.blob.size
		}
		d.sum += sum.data
	}
	return blobBytes
}

// add reads txn and adds it to the digest.
func (d *digest) add(ctx context.Context, txn *storage.Transaction) error {
	for rec, err := range d.observe(txn).Records {
		if err != nil {
			return err
		}
		if rec.OpenBlob == nil {
			continue
		}
		blob, err := rec.OpenBlob(ctx)
		if err == nil {
			_, err = d.drain(blob)
			err = errors.Join(err, blob.Close())
		}
		if err != nil && !is[*storage.NotFoundError](err) {
			return err
		}
	}
	d.commit(txn.Meta)
	return nil
}

// drain reads r to its end, with fewer system calls than a copy to [io.Discard].
func (d *digest) drain(r io.Reader) (int64, error) {
	if d.buf == nil {
		d.buf = make([]byte, 128<<10)
	}
	return io.CopyBuffer(struct{ io.Writer }{io.Discard}, r, d.buf)
}

// is reports whether err wraps an error of type E.
func is[E error](err error) bool {
	_, ok := errors.AsType[E](err)
	return ok
}
