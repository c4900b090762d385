package filestorage

import (
	"github.com/zeoraid/raidstorage/internal/loadhint"
	"github.com/zeoraid/raidstorage/internal/osfile"
)

// maxOptionalSize limits the record of an optional load, whose caller may only discard it.
const maxOptionalSize = 1 << 20

// mayRead returns [loadhint.ErrWouldWait] if v serves an optional load, and n bytes at pos are too
// many or not in the page cache.
func (v *view) mayRead(pos, n int64) error {
	if !v.optional || pos >= v.cached[0] && pos+n <= v.cached[1] {
		return nil
	}
	if n > maxOptionalSize {
		return loadhint.ErrWouldWait
	}
	m := v.src.mapped.Load()
	if m == nil || pos < 0 || pos+n > int64(len(*m)) {
		return nil
	}
	if !osfile.Resident(*m, pos, n) {
		return loadhint.ErrWouldWait
	}
	const page = 4 << 10 // the smallest page size; most records end in the page of their header
	v.cached = [2]int64{pos, (pos + n + page - 1) / page * page}
	return nil
}
