//go:build long

package zeoserver_test

import (
	"runtime"
	"strings"
	"sync"
	"testing"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// Messages above the memory budget are read one at a time, and do not delay small ones.
func TestMessagesAboveTheMemoryBudgetAreRead(t *testing.T) {
	t.Parallel()
	const clients, size = 8, 4 << 20
	srv := serve(t, zeoserver.Config{MemoryBytes: 1 << 20, StageMemoryBytes: 64 << 20})
	var group sync.WaitGroup
	for i := range clients {
		c := srv.connect(t)
		group.Go(func() { c.commit(write{uint64(i + 1), 0, strings.Repeat("x", size)}) })
	}
	srv.connect(t).must("ping")
	group.Wait()
	c := srv.connect(t)
	for i := range clients {
		if got, _, _ := c.load(uint64(i+1), storage.MaxTID); len(got) != size {
			t.Errorf("object %d has %d bytes", i+1, len(got))
		}
	}
}

// The first history call blocks the others, each of which has the largest accepted argument. The
// test is not parallel, because it measures the memory of the process.
func TestManyCallsThatWaitTakeLittleMemory(t *testing.T) {
	g := newGate(t)
	srv := serve(t, serving(slowHistory{memstorage.New("slow"), g}))
	defer g.release() // before the server ends
	c := srv.connect(t)
	c.begin("history", oid(1), number(1))
	<-g.arrived
	pairs := make([]zeowire.Pair, 0, 3000)
	for range cap(pairs) {
		pairs = append(pairs, zeowire.Pair{Key: zeowire.None(), Value: zeowire.None()})
	}
	var before, after runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&before)
	const calls = 200
	for range calls {
		c.begin("undoInfo", number(0), number(-1), zeowire.Dict(pairs...))
	}
	c.begin("ping")
	for m := c.message(); m.ID != zeowire.IntID(c.lastID); m = c.message() {
	}
	runtime.GC()
	runtime.ReadMemStats(&after)
	if grown := int64(after.HeapAlloc) - int64(before.HeapAlloc); grown > calls*16<<10 {
		t.Errorf("%d calls that wait take %d bytes", calls, grown)
	}
}

// The test is not parallel, because it measures the memory of the process.
func TestALongLabelIsNotKept(t *testing.T) {
	c := serve(t, zeoserver.Config{}).connect(t)
	const size = 32 << 20
	c.must("set_client_label", text(strings.Repeat("x", size)))
	c.must("ping")
	var after runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&after)
	if after.HeapAlloc > size/2 {
		t.Errorf("%d bytes after a label of %d", after.HeapAlloc, size)
	}
}
