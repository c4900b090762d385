package filestorage

import (
	"cmp"
	"context"
	"crypto/sha256"
	"io"
	"slices"
	"sync"

	"golang.org/x/sync/semaphore"

	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/inventory"
	"github.com/zeoraid/raidstorage/storage"
)

// This file extends the digests of transactions to their blobs, which then neither cross the network nor make the
// caller read the records again. It only recognizes intact blobs. Any other leaves its transaction to the caller.

const (
	// A transaction with more blobs or bytes is left to the caller too, whose timeout and rate limit apply to each read.
	maxDigestedBlobs     = 256
	maxDigestedBlobBytes = 8 << 20
	// Direct reads have no read-ahead, so several blobs are read at once. Commits queue behind them on the disk.
	blobBytesInFlight = 1 << 20
	blobsInFlight     = 4
)

// digestedBlob is a record with a blob.
type digestedBlob struct {
	inventory.Blob
	open           func(context.Context) (io.ReadCloser, error)
	data, contents inventory.Sum
	failed         bool
}

// blobHasher is what one read of a blob needs.
type blobHasher struct {
	*inventory.Hasher
	buf []byte
}

// blobDigester handles the blobs of a call of Digest, from begin to complete.
type blobDigester struct {
	s   *Storage
	req *inventory.DigestRequest

	byTID map[storage.TID][]*digestedBlob
	bytes int64 // of the blobs whose reading has begun

	reads    sync.WaitGroup
	inFlight *semaphore.Weighted
	hashers  chan blobHasher // one for each read, and one for the digester
}

func newBlobDigester(s *Storage) (*blobDigester, error) {
	d := &blobDigester{s: s, inFlight: semaphore.NewWeighted(blobBytesInFlight), hashers: make(chan blobHasher, blobsInFlight+1)}
	for range cap(d.hashers) {
		h, err := inventory.NewHasher()
		if err != nil {
			return nil, err
		}
		d.hashers <- blobHasher{h, make([]byte, 32<<10)}
	}
	return d, nil
}

func (d *blobDigester) begin(req *inventory.DigestRequest) {
	d.req, d.bytes, d.byTID = req, 0, make(map[storage.TID][]*digestedBlob)
}

// add notes a record of transaction tid that has a blob, and reports whether the digest can cover it.
func (d *blobDigester) add(tid storage.TID, rec *storage.Record) bool {
	if d.req.Blobs == inventory.NoBlobs || len(d.byTID[tid]) == maxDigestedBlobs {
		return false
	}
	h := <-d.hashers
	defer func() { d.hashers <- h }()
	h.Reset()
	h.AddRecord(rec.OID, rec.Data)
	d.byTID[tid] = append(d.byTID[tid], &digestedBlob{Blob: inventory.Blob{OID: rec.OID, TID: rec.TID}, open: rec.OpenBlob, data: h.Sum()})
	return true
}

// start looks up the blobs of a transaction, and begins to read them if that is requested. Its result is that of add.
func (d *blobDigester) start(ctx context.Context, tid storage.TID) (ok bool) {
	var total int64
	for _, b := range d.byTID[tid] {
		if b.Size, ok = d.s.blobs.Size(ctx, b.OID, b.TID); !ok {
			return false
		}
		total += b.Size
	}
	if d.req.Blobs == inventory.BlobPresence {
		return true
	}
	if total > maxDigestedBlobBytes {
		return false
	}
	d.bytes += total
	for _, b := range d.byTID[tid] {
		weight := min(max(b.Size, blobBytesInFlight/blobsInFlight), blobBytesInFlight)
		if d.inFlight.Acquire(ctx, weight) != nil {
			return false
		}
		d.reads.Go(func() {
			defer d.inFlight.Release(weight)
			b.failed = d.read(heal.WithMode(ctx, heal.Strict), b) != nil || d.s.blobs.IsWeak(ctx, b.OID, b.TID)
		})
	}
	return true
}

func (d *blobDigester) read(ctx context.Context, b *digestedBlob) error {
	blob, err := b.open(ctx)
	if err != nil {
		return err
	}
	defer blob.Close()
	defer context.AfterFunc(ctx, func() { blob.Close() })() // its reads outlive ctx
	h := <-d.hashers
	defer func() { d.hashers <- h }()
	h.Reset()
	var to io.Writer = h
	sum := sha256.New()
	if d.req.SHA256 {
		to = io.MultiWriter(h, sum)
	}
	b.Size, err = io.CopyBuffer(to, blob, h.buf)
	b.contents, b.SHA256 = h.Sum(), [sha256.Size]byte(sum.Sum(nil))
	return err
}

// complete waits for the reads, and adds the blobs to the digests of their transactions. It sorts them, because
// backends on different hosts store them at different places in a transaction.
func (d *blobDigester) complete(digests []inventory.Digest) {
	d.reads.Wait()
	h := <-d.hashers
	defer func() { d.hashers <- h }()
	for i := range digests {
		digest, blobs := &digests[i], d.byTID[digests[i].TID]
		digest.Examine = digest.Examine || slices.ContainsFunc(blobs, func(b *digestedBlob) bool { return b.failed })
		if digest.Examine || len(blobs) == 0 {
			continue
		}
		slices.SortStableFunc(blobs, func(a, b *digestedBlob) int { return cmp.Compare(a.OID, b.OID) })
		h.Reset()
		h.AddRecord(0, digest.Sum[:])
		for _, b := range blobs {
			h.AddRecord(b.OID, slices.Concat(b.data[:], b.contents[:]))
			if d.req.VisitBlob != nil {
				d.req.VisitBlob(b.Blob)
			}
		}
		digest.Sum = h.Sum()
	}
}
