package filestorage

import (
	"context"

	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/internal/base/deadline"
	"github.com/zeoraid/raidstorage/internal/format/oidindex"
	"github.com/zeoraid/raidstorage/internal/mirror/inventory"
	"github.com/zeoraid/raidstorage/storage"
)

// A mirror compares its backends before a pack removes anything, even the old files (rule K22). The first step of
// the pack therefore runs in advance and sums the records. The search for garbage and the rewrite both start from its result.

var _ inventory.PackScanner = (*fileInventory)(nil)

// prescan is the result of readToPackTime for a log without damage.
type prescan struct {
	through  storage.TID
	changes  uint64 // of the file
	cur      *oidindex.Index
	pointers []backPointer
	packPos  int64
	unpacked bool
	// plainEnd is the first transaction after the pack time that points to data before it, or the end of the scan.
	plainEnd int64
}

// recordSummer sums the records that a packer reads.
type recordSummer struct {
	inventory.LogSum
	pace  deadline.Limiter
	paced int64 // the position up to which pace has counted
}

// ScanForPack implements inventory.PackScanner.
func (v *fileInventory) ScanForPack(ctx context.Context, req inventory.PackScanRequest) (none inventory.LogSum, _ error) {
	leave, err := v.s.enterPack(ctx)
	if err != nil {
		return none, err
	}
	defer leave()
	v.prescan = nil
	p, err := v.s.newPacker(ctx, storage.PackOptions{Through: req.Through, GC: true})
	if p == nil || err != nil {
		return none, err
	}
	defer p.src.Unpin()
	if last, err := tidBefore(p.src, p.end); err != nil || last < max(req.Through, req.Last) { // the rest is not final yet
		return none, err
	}
	p.summer, p.skipped = &recordSummer{pace: deadline.Limiter{Rate: req.BytesPerSecond}}, p.end
	scan := &prescan{through: req.Through, changes: p.src.Changes()}
	if err := p.scanToPackTime(); err != nil || p.refusal != nil {
		return none, err
	}
	if scan.plainEnd, err = p.sumLater(req.Last); err != nil {
		return none, err
	}
	scan.cur, scan.pointers, scan.packPos, scan.unpacked = p.cur, p.sources.pointers, p.packPos, p.unpacked
	v.prescan = scan
	return p.summer.LogSum, nil
}

// sumLater sums the records after the pack time up to last, and returns prescan.plainEnd.
func (p *packer) sumLater(last storage.TID) (plainEnd int64, err error) {
	plainEnd = p.end
	_, err = p.transactions(p.packPos, p.end, func(h datafs.TxnHeader) (bool, error) {
		if h.Status == datafs.StatusUndone {
			return true, p.checkUndone(h)
		}
		return true, p.records(h, func(rec datafs.RecordHeader) error {
			if rec.Back != 0 && rec.Back < p.packPos {
				plainEnd = min(plainEnd, h.Pos)
			}
			if h.TID > last {
				return nil
			}
			return p.sumRecord(&rec)
		})
	})
	return plainEnd, err
}

// sumRecord adds rec, at which p.w is, to p.summer. It does not follow a back pointer, whose target has been summed.
func (p *packer) sumRecord(rec *datafs.RecordHeader) error {
	var data inventory.Checksum
	for done := int64(0); done < rec.Size; done += copyChunk {
		piece, err := p.w.At(rec.Data()+done, int(min(rec.Size-done, copyChunk)))
		if err != nil {
			return p.s.ioError("read", err)
		}
		data = data.Add(piece)
	}
	s, size := p.summer, rec.Size
	if rec.Back != 0 {
		size = -1
	}
	if s.Add(rec.OID, rec.TID, size, data); s.pace.Rate == 0 {
		return nil
	}
	read := rec.Next() - s.paced
	s.paced += read
	deadline.Report(p.ctx)
	return s.pace.Wait(p.ctx, read)
}

// usePrescan sets the results of readToPackTime from a prescan, and reports whether one applies.
func (p *packer) usePrescan() bool {
	for _, v := range p.s.openInventories() {
		scan := v.prescan
		isOfThisFile := scan != nil && v.src == p.src && v.truncations == p.truncations && scan.changes == p.src.Changes()
		if !isOfThisFile || scan.through != p.through {
			continue
		}
		p.cur, p.sources.pointers, p.packPos, p.unpacked = scan.cur, scan.pointers, scan.packPos, scan.unpacked
		if p.decided { // otherwise the references of the later records are needed
			p.plainEnd = scan.plainEnd
		}
		if p.skipped = max(p.packPos, p.plainEnd); !p.finding {
			v.prescan = nil // the rewrite converts cur in place
		}
		return true
	}
	return false
}
