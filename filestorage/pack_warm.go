package filestorage

import (
	"cmp"
	"encoding/binary"

	"github.com/zeoraid/raidstorage/internal/format/oidindex"
	"github.com/zeoraid/raidstorage/storage"
)

// warmed is the part of the log whose objects a pack has last brought into the processor's cache.
type warmed struct {
	from, to int64
	batch    []oidindex.Entry
}

// warm prepares the lookups for the records from pos on; see [oidindex.Index.Warm]. end is that of the transaction at pos.
func (p *packer) warm(pos, end int64) {
	w, index := &p.warmed, p.index
	if beforePackTime := pos < cmp.Or(p.packPos, p.end); beforePackTime {
		index = p.cur
	}
	if w.from, w.to = pos, end; index == nil || p.out.Installed() { // commits change an installed index
		return
	}
	w.batch, w.to = p.w.peekObjects(w.batch[:0], pos, end)
	index.Warm(w.batch)
	if p.marks != nil && index == p.cur {
		p.marks.Warm(w.batch)
	}
}

// peekObjects appends the scattered objects among the buffered records from pos on, and returns how far it has come. end is
// that of the transaction at pos. The records are not validated, so the result is only a hint.
func (w *window) peekObjects(batch []oidindex.Entry, pos, end int64) ([]oidindex.Entry, int64) {
	const nearby = 16 // oids whose entries are adjacent in memory
	var last storage.OID
	for len(batch) < oidindex.WarmBatch && w.holds(pos, pos+recordHeaderLen) {
		b := w.buf[pos-w.off:][:recordHeaderLen]
		if pos == end {
			h, bad := parseTxnHeader(b[trailerLen:], pos+trailerLen, w.end)
			if bad != nil {
				break
			}
			pos, end = h.records(), h.end()
			continue
		}
		oid := storage.OID(binary.BigEndian.Uint64(b))
		if oid-last > nearby {
			batch = append(batch, oidindex.Entry{OID: oid, Pos: pos})
		}
		size := binary.BigEndian.Uint32(b[recordHeaderLen-4:]) // the low half cannot lead backwards
		last, pos = oid, pos+recordLen(int64(size))
	}
	return batch, pos
}
