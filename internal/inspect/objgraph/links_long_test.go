//go:build long

package objgraph_test

import (
	"runtime"
	"testing"

	"github.com/zeoraid/raidstorage/internal/inspect/objgraph"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestLinksNeedLittleMemory(t *testing.T) {
	const objects = 100_000
	live := func() int64 {
		var stats runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&stats)
		return int64(stats.HeapAlloc)
	}
	before, links := live(), objgraph.NewLinks()
	for i := range storage.OID(3 * objects) { // replaced lists must not accumulate
		oid := i % objects
		links.Set(oid, []byte(storagetest.Pickled("", oid+1000, oid+2000, oid+3000)))
	}
	if each := (live() - before) / objects; each > 20 {
		t.Errorf("%d bytes for each object with three references", each)
	}
	runtime.KeepAlive(links)
}
