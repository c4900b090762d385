package filestorage_test

import (
	"runtime"
	"runtime/debug"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
)

// Memory that survives a collection raises the next heap goal, so it would add up in a process that keeps opening
// files. The test is not parallel, because it measures the heap of the process.
func TestClosedStoragesKeepNoBuffers(t *testing.T) {
	const storages = 8
	defer debug.SetGCPercent(debug.SetGCPercent(-1))

	runtime.GC()
	before := liveHeap()
	for range storages {
		s, _ := tempBlobs(t, filestorage.Options{})
		content := strings.Repeat("x", 2<<20)
		tid := putBlob(t, s, 1, content)
		if _, err := readAll(s.OpenBlob(heal.Direct(t.Context()), 1, tid)); err != nil {
			t.Fatal(err)
		}
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
	}
	if each := (liveHeap() - before) / storages; each > 512<<10 {
		t.Errorf("each closed storage keeps %d bytes", each)
	}
}

// liveHeap returns the size of the heap after one collection.
func liveHeap() int64 {
	var stats runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapAlloc)
}
