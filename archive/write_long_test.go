//go:build long

package archive_test

import (
	"runtime"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/zeoraid/raidstorage/archive"
)

// A large blob is streamed, so its upload must not keep the buffer in which it was hashed.
func TestUploadsOfLargeBlobsHoldLittleMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // not parallel, because it measures the heap
		s := newSite(t, archive.Options{})
		const blobs, size = 6, 9 << 20
		for i := range blobs {
			s.commit(s.db, "large", strings.Repeat(string(rune('a'+i)), size))
		}
		release := make(chan struct{})
		s.store.setHook(func(op, key string) error {
			if strings.HasPrefix(key, "blobs/") && op == "put" {
				<-release
			}
			return nil
		})
		heap := func() int64 {
			runtime.GC()
			runtime.GC() // empties the pools
			var stats runtime.MemStats
			runtime.ReadMemStats(&stats)
			return int64(stats.HeapAlloc)
		}
		before, done := heap(), make(chan error)
		go func() { done <- s.sync(s.db, "site") }()
		synctest.Wait()
		s.count("uploads", len(s.store.called("put blobs/")), blobs)
		if grown := heap() - before; grown > blobs*size/2 {
			t.Errorf("%d uploads hold %d MB", blobs, grown>>20)
		}
		close(release)
		s.ok(<-done)
	})
}
