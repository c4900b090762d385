package filestorage

import (
	"context"
	"errors"
	"time"

	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/internal/replica/inventory"
	"github.com/zeoraid/raidstorage/storage"
)

var _ inventory.Digester = (*fileInventory)(nil)

// errUnordered ends the digests of a log whose tids step back. Only an iteration can place its transactions.
var errUnordered = errors.New("transaction ids are out of order")

// digester is the state that one call of Digest leaves to the next.
type digester struct {
	hasher *inventory.Hasher
	last   storage.TID // the last transaction that was hashed
	next   int64       // the position after it, or 0
	filter logFilter
	blobs  *blobDigester
	batch  []seenRecord

	verified *verifiedPart
	// examined is set once the caller has had to read a transaction again.
	examined bool
}

// maxExaminedStep bounds a call of Digest from then on, so that a direct read still finds such a transaction in its pass.
// The caller may be two calls behind, and read the transactions in between too.
const maxExaminedStep = logfile.PassMemory / 4

// Local implements inventory.Digester.
func (v *fileInventory) Local() bool { return true }

// Digest implements inventory.Digester. It hashes the records in the read buffer, and allocates nothing for them.
func (v *fileInventory) Digest(ctx context.Context, req inventory.DigestRequest) (all []inventory.Digest, err error) {
	r, err := v.s.newLogReader(ctx)
	if err != nil {
		return nil, err
	}
	defer r.close()
	if !v.appliesTo(&r.view) || r.src.order.Load() != nil {
		return nil, nil
	}
	d := &v.digester
	if err := d.seek(r, req.After); err != nil {
		return nil, err
	}
	r.blobs = d.filter
	defer func() { d.filter = r.blobs }()
	d.blobs.begin(&req)
	began, start := time.Now(), d.next
	for d.next < r.end && d.last < req.Through && len(all) < inventory.MaxDigests {
		digest, err := d.transaction(r, &req)
		if err != nil {
			break // the caller's iteration will report it
		}
		all = append(all, digest)
		if d.examined = d.examined || digest.Examine; d.examined && r.pass != nil && d.next-start >= maxExaminedStep {
			break
		}
		if d.next-start+d.blobs.bytes >= req.Limit.Bytes || time.Since(began) >= req.Limit.Time {
			break
		}
	}
	d.blobs.complete(all)
	return all, nil
}

func (d *digester) seek(r *logReader, after storage.TID) (err error) {
	if d.next != 0 && d.last == after {
		return nil
	}
	if d.hasher, err = inventory.NewHasher(); err != nil {
		return err
	}
	if d.blobs, err = newBlobDigester(r.s); err != nil {
		return err
	}
	pos, err := r.find(after + 1)
	if err == nil {
		d.last, d.next = after, pos
	}
	return err
}

// transaction hashes the next transaction.
func (d *digester) transaction(r *logReader, req *inventory.DigestRequest) (digest inventory.Digest, err error) {
	from := d.next
	txn, next, err := r.transaction(d.next)
	for err == nil && txn.Status == datafs.StatusUndone {
		d.next = next
		txn, next, err = r.transaction(d.next)
	}
	if err != nil {
		return digest, err
	}
	if txn.StepsBack || txn.TID <= d.last || txn.TID > req.Through {
		return digest, errUnordered
	}
	h, err := r.header(d.next)
	if err != nil {
		return digest, err
	}
	d.hasher.Begin(&txn.Meta)
	err = r.step(func() (_ *datafs.Defect, err error) {
		if size := next - h.Pos; size <= datafs.MaxWindowSize {
			_, _ = r.w.At(h.Pos, int(size)) // one read serves both passes, which report its failure
		}
		digest.Examine, err = r.w.Damaged(h)
		return nil, err
	})
	intact := !digest.Examine
	visit := func(rec *storage.Record) error {
		digest.Records++
		digest.Bytes += int64(len(rec.Data))
		if req.Visit != nil {
			req.Visit(rec.OID, rec.Data)
		}
		if !digest.Examine {
			if err := r.s.attachBlob(r.ctx, rec, r.filterAt(h.Pos)); err != nil {
				return err
			}
			if rec.OpenBlob != nil && d.blobs.add(h.TID, rec) {
				return nil
			}
			digest.Examine = rec.OpenBlob != nil
		}
		d.hasher.AddRecord(rec.OID, rec.Data)
		return nil
	}
	for pos := h.Records(); pos < h.End() && err == nil; {
		pos, err = r.scanBatch(&h, pos, &d.batch, visit)
	}
	if err == nil {
		err = r.step(func() (*datafs.Defect, error) { return r.w.Trailer(h) })
	}
	if err != nil {
		return digest, err
	}
	digest.TID, digest.Sum = h.TID, d.hasher.Sum()
	digest.Examine = digest.Examine || !d.blobs.start(r.ctx, h.TID)
	d.last, d.next = h.TID, next
	if intact && r.pass != nil && r.pass.Sums == d.verified.sums {
		d.verified.add(from, &h)
	}
	return digest, nil
}
