package filestorage

import (
	"context"

	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/replica/inventory"
	"github.com/zeoraid/raidstorage/storage"
)

// A mirror compares its backends before a pack removes anything, even the old files (rule K22). The first step of
// the pack therefore runs in advance and sums the records. The search for garbage and the rewrite both start from its result.

var _ inventory.PackScanner = (*fileInventory)(nil)

// prescan is the scan of a log without damage.
type prescan struct {
	packScan
	through  storage.TID
	changes  uint64 // of the file
	pointers []backPointer
}

// ScanForPack implements inventory.PackScanner.
func (v *fileInventory) ScanForPack(ctx context.Context, req inventory.PackScanRequest) (none inventory.LogSum, _ error) {
	leave, err := v.s.enterPack(ctx)
	if err != nil {
		return none, err
	}
	defer leave()
	v.prescan = nil
	in, err := v.s.openPackInput(ctx, packRequest{through: req.Through, gc: true})
	if in == nil || err != nil {
		return none, err
	}
	defer in.close()
	if last, err := tidBefore(in.src, in.end); err != nil || last < max(req.Through, req.Last) { // the rest is not final yet
		return none, err
	}
	in.progress.skipped = in.end
	scan := &prescan{through: req.Through, changes: in.src.Changes()}
	summer := &recordSummer{in: in, pace: deadline.Limiter{Rate: req.BytesPerSecond}}
	scanner := packScanner{packScan: &scan.packScan, in: in, verifies: true, summer: summer}
	if err := scanner.run(); err != nil || scan.refusal != nil {
		return none, err
	}
	if scan.plainEnd, err = summer.addLater(scan.packPos, req.Last); err != nil {
		return none, err
	}
	scan.pointers = in.sources.pointers
	v.prescan = scan
	return summer.LogSum, nil
}

// usePrescan returns the result of a prescan that applies, or nil.
func (in *packInput) usePrescan() *packScan {
	for _, v := range in.s.openInventories() {
		pre := v.prescan
		isOfThisFile := pre != nil && v.src == in.src && v.truncations == in.truncations && pre.changes == in.src.Changes()
		if !isOfThisFile || pre.through != in.req.through {
			continue
		}
		scan := pre.packScan
		if !in.req.decided { // the references of the later records are needed
			scan.plainEnd = 0
		}
		in.sources.pointers, in.progress.skipped = pre.pointers, max(scan.packPos, scan.plainEnd)
		if in.req.purpose != toFindGarbage {
			v.prescan = nil // the copy converts cur in place
		}
		return &scan
	}
	return nil
}

// recordSummer sums the records that a prescan reads.
type recordSummer struct {
	inventory.LogSum
	in    *packInput
	pace  deadline.Limiter
	paced int64 // the position up to which pace has counted
}

// addLater sums the records from packPos up to the transaction last, and returns packScan.plainEnd.
func (s *recordSummer) addLater(packPos int64, last storage.TID) (plainEnd int64, err error) {
	plainEnd = s.in.end
	_, err = s.in.transactions(packPos, s.in.end, func(h datafs.TxnHeader) (bool, error) {
		if h.Status == datafs.StatusUndone {
			return true, s.in.verifier.checkUndone(h)
		}
		return true, s.in.records(h, func(rec datafs.RecordHeader) error {
			if rec.Back != 0 && rec.Back < packPos {
				plainEnd = min(plainEnd, h.Pos)
			}
			if h.TID > last {
				return nil
			}
			return s.add(&rec)
		})
	})
	return plainEnd, err
}

// add sums rec, at which the reader's window is. It does not follow a back pointer, whose target has been summed.
func (s *recordSummer) add(rec *datafs.RecordHeader) error {
	var data inventory.Checksum
	for done := int64(0); done < rec.Size; done += copyChunk {
		piece, err := s.in.w.At(rec.Data()+done, int(min(rec.Size-done, copyChunk)))
		if err != nil {
			return s.in.s.ioError("read", err)
		}
		data = data.Add(piece)
	}
	size := rec.Size
	if rec.Back != 0 {
		size = -1
	}
	s.Add(rec.OID, rec.TID, size, data)
	if s.pace.Rate == 0 {
		return nil
	}
	read := rec.Next() - s.paced
	s.paced += read
	deadline.Report(s.in.ctx)
	return s.pace.Wait(s.in.ctx, read)
}
