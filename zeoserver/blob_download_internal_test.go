package zeoserver

import (
	"bytes"
	"math"
	"runtime"
	"testing"
)

// The test is not parallel, because it measures the allocations of the process. The cheapest check counts, because a
// garbage collection empties the pool.
func TestCheckOfALargeBlobLeavesNoGarbage(t *testing.T) {
	d := download{c: &conn{ctx: t.Context(), srv: new(Server)}}
	contents := make([]byte, 2*maxBufferedBlob)
	fewest := uint64(math.MaxUint64)
	for i := 0; i < 100 && fewest >= blobChunk; i++ {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		if _, size, err := d.check(bytes.NewReader(contents)); err != nil || size != int64(len(contents)) {
			t.Fatalf("the check has found %d bytes: %v", size, err)
		}
		runtime.ReadMemStats(&after)
		fewest = min(fewest, after.TotalAlloc-before.TotalAlloc)
	}
	if fewest >= blobChunk {
		t.Errorf("a check allocates %d bytes", fewest)
	}
}
