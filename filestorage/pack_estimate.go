package filestorage

import (
	"context"
	"errors"

	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/internal/inspect/packtally"
	"github.com/zeoraid/raidstorage/storage"
)

var _ storage.PackEstimator = (*Storage)(nil)

// EstimatePack computes what [Storage.Pack] would remove, without writing anything. It
// implements [storage.PackEstimator] and needs as much memory as Pack.
//
// The Bytes field of the result is the amount by which Data.fs would shrink. Records of
// transactions with status 'u', which are invisible to readers, count only toward Bytes. All
// fields are zero if Pack would leave the file unchanged.
func (s *Storage) EstimatePack(ctx context.Context, opts storage.PackOptions) (storage.PackEstimate, error) {
	none := storage.PackEstimate{Through: opts.Through}
	leave, err := s.enterPack(ctx)
	if err != nil {
		return none, err
	}
	defer leave()
	in, err := s.openPackInput(ctx, newPackRequest(opts, toEstimate))
	if in == nil || err != nil {
		return none, err
	}
	defer in.close()
	sel, _, err := in.selectRecords()
	e, nothing := estimate{in: in, sel: sel}, sel == nil
	e.blobs = s.newBlobEstimate()
	if err == nil && !nothing {
		err = sel.markReachable()
	}
	if err == nil && !nothing {
		nothing, err = e.run()
	}
	if err == nil && in.truncated() {
		err = errTruncated
	}
	switch {
	case err != nil:
		return none, in.explain(err)
	case nothing:
		return none, nil
	}
	return e.result(opts.Through), nil
}

// estimate simulates a packCopy.
type estimate struct {
	in    *packInput
	sel   *packSelection
	tally packtally.Tally
	freed int64
	blobs *blobEstimate // may be nil
}

// result returns the totals, after run.
func (e *estimate) result(through storage.TID) storage.PackEstimate {
	s, sum := e.in.s, e.tally.Estimate(through, e.freed)
	if e.blobs != nil {
		sum.BlobBytes = e.blobs.bytes
	}
	if !s.packs.dropOld {
		sum.RetainedBytes = max(0, sum.Bytes)
		if sum.BlobBytes > 0 && !s.blobs.IsSeparateVolume() {
			sum.RetainedBytes += sum.BlobBytes
		}
	}
	return sum
}

// run computes the estimate. Like packCopy.copyAll, it reports whether there is nothing to free.
func (e *estimate) run() (nothing bool, err error) {
	newPack := int64(datafs.MagicLen)
	e.in.w.Rewind()
	err = e.sel.pass(e.in, e.sel.marks, func(h datafs.TxnHeader) error {
		n, err := e.packed(h)
		newPack += n
		return err
	})
	if err != nil || newPack == e.sel.packPos {
		return true, err
	}
	e.freed = e.sel.packPos - newPack
	_, err = e.in.transactions(e.sel.packPos, e.in.end, func(h datafs.TxnHeader) (bool, error) {
		return true, e.in.records(h, e.later)
	})
	return false, err
}

// packed returns the new length of a transaction before the pack time, or 0 if it is dropped.
func (e *estimate) packed(h datafs.TxnHeader) (length int64, err error) {
	stays := e.in.req.decided && h.Next() == e.sel.packPos // see storage.PackOptions
	err = e.in.sources.passRecords(h, nil, func(rec datafs.RecordHeader) error {
		if !e.sel.keeps(&rec) {
			e.blobs.drop(e.in.ctx, rec)
			return e.drop(rec)
		}
		e.blobs.keep(rec)
		source, err := e.in.sources.dataSource(rec)
		if err != nil {
			return err
		}
		if _, later := e.sel.kept[rec.Pos]; later {
			e.sel.kept[rec.Pos] = rec.Pos // any nonzero position marks it as copied
		}
		stays = true
		length += datafs.RecordLen(source.Size)
		return nil
	})
	if !stays {
		return 0, err
	}
	return h.HeaderLen() + length + datafs.TrailerLen, err
}

// drop counts a dropped record.
func (e *estimate) drop(rec datafs.RecordHeader) error {
	garbage := e.sel.marks != nil && e.sel.cur.Get(rec.OID) == rec.Pos && !e.sel.marks.Has(rec.OID) && !e.sel.repeated[rec.OID]
	var data []byte
	source, err := e.in.sources.dataSource(rec)
	if _, damaged := errors.AsType[*storage.CorruptError](err); damaged {
		source.Size, data = 0, []byte{} // this would not stop a pack either
	} else if err != nil {
		return err
	}
	if held := e.in.sources.data(&source); source.Size > 0 && held != nil {
		data = held[:min(len(held), pickleref.MaxClassPickle)]
	} else if source.Size > 0 {
		w := e.in.sources.windowFor(&source)
		if data, err = w.At(source.Data(), int(min(source.Size, pickleref.MaxClassPickle))); err != nil {
			return e.in.s.ioError("read", err)
		}
	}
	// A pointer to a deletion is an undone creation.
	e.tally.Drop(garbage && data != nil, rec.Size, data)
	return nil
}

// later accounts for a record after the pack time, which grows if the target of its back pointer is
// dropped.
func (e *estimate) later(rec datafs.RecordHeader) error {
	if rec.Size != 0 || rec.Back == 0 || rec.Back >= e.sel.packPos || e.sel.kept[rec.Back] != 0 {
		return nil
	}
	source, err := e.in.sources.dataSource(rec)
	if err == nil {
		e.freed -= datafs.RecordLen(source.Size) - datafs.RecordLen(0)
	}
	return err
}
