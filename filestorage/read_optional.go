package filestorage

import (
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/loadhint"
	"github.com/zeoraid/raidstorage/internal/osfile"
)

const (
	// maxOptionalSize limits the record of an optional load, whose caller may only discard it.
	maxOptionalSize = 1 << 20

	pageSize = 4 << 10 // the smallest of any platform
	// residentSeconds is for how long a page that was read is assumed to stay in the page cache.
	residentSeconds = 64
)

// residentPages remembers recent answers of the kernel, because asking costs more than the load.
// An entry is a page number with the low bits of a period of residentSeconds.
type residentPages [8192]atomic.Uint64

// mayRead returns [loadhint.ErrWouldWait] if v serves an optional load, and n bytes at pos are too
// many or not in the page cache.
func (v *view) mayRead(pos, n int64) error {
	if v.wait != loadhint.WaitNever {
		return nil
	}
	if n > maxOptionalSize {
		return loadhint.ErrWouldWait
	}
	m := v.src.mapped.Load()
	if m == nil || pos < 0 || pos+n > int64(len(*m)) {
		return nil
	}
	known := v.src.resident.Load()
	if known == nil {
		known = new(residentPages)
		v.src.resident.Store(known)
	}
	period, asked := uint64(time.Now().Unix()/residentSeconds)&0xffff, false
	for page := pos / pageSize; page*pageSize < pos+n; page++ {
		slot, entry := &known[page%int64(len(known))], uint64(page)<<16|period
		if slot.Load() == entry {
			continue
		}
		if !asked && !osfile.Resident(*m, pos, n) {
			return loadhint.ErrWouldWait
		}
		asked = true
		slot.Store(entry)
	}
	return nil
}
