//go:build long

package zeoserver_test

import (
	"runtime"
	"testing"

	"github.com/zeoraid/raidstorage/zeoserver"
)

// The test is not parallel, because it measures the memory of the process.
func TestAThousandIdleConnections(t *testing.T) {
	srv := serve(t, zeoserver.Config{})
	var before, after runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&before)
	const n = 1000
	for range n {
		rawDial(t, srv)
	}
	c := srv.connect(t)
	last := c.commit(write{1, 0, "x"})
	for range 100 {
		last = c.commit(write{1, last, "x"})
	}
	runtime.GC()
	runtime.ReadMemStats(&after)
	if grown := int64(after.HeapAlloc) - int64(before.HeapAlloc); grown > n*100<<10 {
		t.Errorf("the heap has grown by %d bytes", grown)
	}
}
