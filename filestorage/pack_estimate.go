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
	p, err := s.newPacker(ctx, opts)
	if p == nil || err != nil {
		return none, err
	}
	defer p.src.Unpin()
	p.repeated = make(map[storage.OID]bool)
	nothing, err := p.read()
	if err == nil && !nothing && p.marks != nil && !p.decided {
		err = p.markReachable()
	}
	e := estimate{packer: p}
	if err == nil && !nothing {
		nothing, err = e.run()
	}
	if err == nil && s.truncations.Load() != p.truncations {
		err = errTruncated
	}
	switch {
	case err != nil:
		return none, p.explain(err)
	case nothing:
		return none, nil
	}
	return e.tally.Estimate(opts.Through, e.freed), nil
}

// estimate simulates copyToPackTime and copyLater.
type estimate struct {
	*packer
	tally packtally.Tally
	freed int64
}

// run computes the estimate. Like copyAll, it reports whether there is nothing to free.
func (e *estimate) run() (nothing bool, err error) {
	newPack := int64(datafs.MagicLen)
	e.w.Rewind()
	err = e.passToPackTime(func(h datafs.TxnHeader) error {
		n, err := e.packed(h)
		newPack += n
		return err
	})
	if err != nil || newPack == e.packPos {
		return true, err
	}
	e.freed = e.packPos - newPack
	_, err = e.transactions(e.packPos, e.end, func(h datafs.TxnHeader) (bool, error) {
		return true, e.records(h, e.later)
	})
	return false, err
}

// packed returns the new length of a transaction before the pack time, or 0 if it is dropped.
func (e *estimate) packed(h datafs.TxnHeader) (length int64, err error) {
	stays := e.decided && h.Next() == e.packPos // see storage.PackOptions
	err = e.passRecords(h, func(rec datafs.RecordHeader) error {
		if !e.keeps(&rec) {
			return e.drop(rec)
		}
		source, err := e.dataSource(rec)
		if err != nil {
			return err
		}
		if _, later := e.kept[rec.Pos]; later {
			e.kept[rec.Pos] = rec.Pos // any nonzero position marks it as copied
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
	garbage := e.marks != nil && e.cur.Get(rec.OID) == rec.Pos && !e.marks.Has(rec.OID) && !e.repeated[rec.OID]
	var data []byte
	source, err := e.dataSource(rec)
	if _, damaged := errors.AsType[*storage.CorruptError](err); damaged {
		source.Size, data = 0, []byte{} // this would not stop a pack either
	} else if err != nil {
		return err
	}
	if held := e.sources.data(&source); source.Size > 0 && held != nil {
		data = held[:min(len(held), pickleref.MaxClassPickle)]
	} else if source.Size > 0 {
		w := &e.w
		if source.Pos < w.Start() {
			w = &e.earlier
		}
		if data, err = w.At(source.Data(), int(min(source.Size, pickleref.MaxClassPickle))); err != nil {
			return e.s.ioError("read", err)
		}
	}
	// A pointer to a deletion is an undone creation.
	e.tally.Drop(garbage && data != nil, rec.Size, data)
	return nil
}

// later accounts for a record after the pack time, which grows if the target of its back pointer is
// dropped.
func (e *estimate) later(rec datafs.RecordHeader) error {
	if rec.Size != 0 || rec.Back == 0 || rec.Back >= e.packPos || e.kept[rec.Back] != 0 {
		return nil
	}
	source, err := e.dataSource(rec)
	if err == nil {
		e.freed -= datafs.RecordLen(source.Size) - datafs.RecordLen(0)
	}
	return err
}
