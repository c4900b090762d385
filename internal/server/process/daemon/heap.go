package daemon

import (
	"context"
	"math"
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
)

// By default, Go lets the heap grow to twice its live size between two collections, so that a larger heap
// is traced less often. But most of a large server's heap is indexes, which have few pointers and cost
// the collector little. That memory is more useful as page cache.
const (
	defaultGCPercent = 100
	minGCPercent     = 25
	// headroomPerScanned is the growth that is allowed for each byte that the collector must scan. A heap
	// of connections and cached records thus keeps the default.
	headroomPerScanned = 4
	minHeadroom        = 16 << 20
)

// PaceCollector adapts the garbage collector of the process to its heap until ctx is done. It does nothing
// if GOGC is set.
func PaceCollector(ctx context.Context) {
	if os.Getenv("GOGC") != "" {
		return
	}
	defer debug.SetGCPercent(defaultGCPercent)
	// This memory is never touched, and gives a small heap its headroom. A higher percentage would still apply to
	// a heap that has grown during a collection. The memory would count against GOMEMLIMIT, so a limit rules it out.
	if debug.SetMemoryLimit(-1) == math.MaxInt64 {
		defer runtime.KeepAlive(make([]byte, minHeadroom))
	}
	heap := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/gc/scan/total:bytes"}}
	for current := defaultGCPercent; awaitCollection(ctx); {
		metrics.Read(heap)
		if next := gcPercent(heap[0].Value.Uint64(), heap[1].Value.Uint64()); next != current {
			debug.SetGCPercent(next) // stops the world
			current = next
		}
	}
}

// gcPercent returns the setting for a heap of live bytes, of which scanned may hold pointers.
func gcPercent(live, scanned uint64) int {
	percent := 100 * max(headroomPerScanned*scanned, minHeadroom) / max(live, 1)
	return int(min(max(percent, minGCPercent), defaultGCPercent))
}

// awaitCollection waits for the end of a garbage collection. It returns false if ctx is done first.
func awaitCollection(ctx context.Context) bool {
	collected := make(chan struct{})
	runtime.AddCleanup(new(*byte), func(c chan struct{}) { close(c) }, collected) // a pointer is never batched with other objects
	select {
	case <-collected:
		return true
	case <-ctx.Done():
		return false
	}
}
