package filestorage

import (
	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// findAmidDamage is find for the source of another backend's repair, which damage elsewhere must not prevent.
func (r *logReader) findAmidDamage(from storage.TID) (found int64, _ error) {
	err := r.step(func() (*datafs.Defect, error) {
		w := datafs.Window{File: r.src.Readable(r.ctx), End: r.end, Grows: true}
		earlier, later, err := datafs.BisectFile(w.File, from, r.end, r.end)
		if err != nil {
			return nil, err
		}
		if h, _, _ := w.Header(later); h.TID == from {
			earlier = later
		}
		for found = earlier; found < r.end; {
			h, bad, err := w.Header(found)
			if osfile.IsBadSector(osfile.ReadFull(r.src.Unchecked(r.ctx), make([]byte, datafs.TxnHeaderLen), found)) {
				bad = &datafs.Defect{Pos: found, Reason: "a part of the transaction header is in a bad sector"} // zeros pass for an early tid
			}
			if bad != nil && r.skipsLostHeaders() {
				return nil, nil
			}
			if bad != nil || err != nil || h.TID >= from {
				return bad, err
			}
			found = h.Next()
		}
		return nil, nil
	})
	return found, err
}

// skipsLostHeaders reports whether the caller only wants to know where the log continues behind damage.
func (r *logReader) skipsLostHeaders() bool {
	return heal.ModeOf(r.ctx) == heal.Skipping && loadhint.ReadsHeadersOnly(r.ctx)
}

// afterLostHeader returns the position of the first transaction after the malformed one at pos, or the end of the log.
func (r *logReader) afterLostHeader(pos int64) (next int64, _ error) {
	err := r.step(func() (_ *datafs.Defect, err error) {
		next, err = datafs.TxnAfter(r.src.Readable(r.ctx), pos, r.end)
		return nil, err
	})
	return next, err
}
