package daemon

import (
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/background"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

func TestHeapMayDoubleOnlyIfItIsExpensiveToTrace(t *testing.T) {
	t.Setenv("GOGC", "")
	defer debug.SetGCPercent(debug.SetGCPercent(defaultGCPercent))
	defer background.Go(t.Context(), PaceCollector)()
	growth := func() float64 {
		runtime.GC()
		heap := []metrics.Sample{{Name: "/gc/heap/goal:bytes"}, {Name: "/gc/heap/live:bytes"}}
		metrics.Read(heap)
		return float64(heap[0].Value.Uint64()) / float64(heap[1].Value.Uint64())
	}
	index := make([]byte, 256<<20)
	testutil.Eventually(t, time.Minute, time.Millisecond, "little headroom for an index", func() bool { return growth() < 1.4 })
	runtime.KeepAlive(index)
	cache := make([]*byte, 8<<20)
	testutil.Eventually(t, time.Minute, time.Millisecond, "the default headroom for pointers", func() bool { return growth() > 1.9 })
	runtime.KeepAlive(cache)
}

func TestSmallHeapMayGrowByTheMinimum(t *testing.T) {
	t.Setenv("GOGC", "")
	defer debug.SetGCPercent(debug.SetGCPercent(defaultGCPercent))
	defer background.Go(t.Context(), PaceCollector)()
	testutil.Eventually(t, time.Minute, time.Millisecond, "the minimum headroom", func() bool {
		runtime.GC()
		heap := []metrics.Sample{{Name: "/gc/heap/goal:bytes"}, {Name: "/gc/heap/live:bytes"}}
		metrics.Read(heap)
		return heap[0].Value.Uint64()-heap[1].Value.Uint64() > minHeadroom*9/10
	})
}

func TestHeadroomTakesNoPartOfAMemoryLimit(t *testing.T) {
	t.Setenv("GOGC", "")
	defer debug.SetGCPercent(debug.SetGCPercent(defaultGCPercent))
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(1 << 30))
	index := make([]byte, 256<<20)
	defer runtime.KeepAlive(index)
	collect := func() (live, percent uint64) {
		runtime.GC()
		heap := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/gc/gogc:percent"}}
		metrics.Read(heap)
		return heap[0].Value.Uint64(), heap[1].Value.Uint64()
	}
	before, _ := collect()
	defer background.Go(t.Context(), PaceCollector)()
	testutil.Eventually(t, time.Minute, time.Millisecond, "the pacing", func() bool {
		_, percent := collect()
		return percent < defaultGCPercent
	})
	if after, _ := collect(); after > before+minHeadroom/2 {
		t.Errorf("the live heap has grown from %d to %d bytes", before, after)
	}
}
