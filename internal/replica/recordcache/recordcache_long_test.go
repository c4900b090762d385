//go:build long

package recordcache

import (
	"runtime"
	"testing"

	"github.com/zeoraid/raidstorage/storage"
)

func TestMemoryStaysWithinTheLimit(t *testing.T) {
	const limit = 2 << 20
	before, c := liveHeap(), New(limit)
	for i, size := range []int{1, 150, 4000, 100_000, limit} {
		batch := storage.OID(limit/(size+100)/4 + 1)
		for round := range storage.OID(48) {
			loadRange(c, storage.OID(i)<<32+round/6*batch, batch, size)
		}
		if used := liveHeap() - before; used > limit {
			t.Errorf("%d bytes are in use after records of %d bytes", used, size)
		}
	}
	runtime.KeepAlive(c)
}
