package filestorage

import (
	"cmp"

	"github.com/zeoraid/raidstorage/internal/format/oidindex"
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
	w.batch, w.to = p.w.PeekObjects(w.batch[:0], pos, end)
	index.Warm(w.batch)
	if p.marks != nil && index == p.cur {
		p.marks.Warm(w.batch)
	}
}
