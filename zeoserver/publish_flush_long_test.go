//go:build long

package zeoserver_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
)

// A batch must not grow so large that a reading client is dropped as unresponsive.
func TestInvalidationBatchesAreBounded(t *testing.T) {
	const limit, objects, commits = 64 << 10, 1000, 20 // 10 KB each
	inBubble(t, limit, func(b *bubble) {
		writer, _ := b.connect(zeowire.Pickle, "Z5")
		var all [40][]timedInvalidation // with fewer clients, invalidations would not be delayed
		for i := range all {
			c, _ := b.connect(zeowire.Pickle, "Z5")
			b.all.Go(func() { all[i] = c.listen() })
		}
		for n := range commits {
			var writes []write
			for i := range objects {
				writes = append(writes, write{uint64(n*objects + i + 1), 0, "x"})
			}
			writer.commit(writes...)
			synctest.Wait() // no time passes
		}
		time.Sleep(time.Second)
		b.srv.Close()
		synctest.Wait()
		for i, got := range all {
			if len(got) != commits {
				t.Errorf("client %d heard of %d commits of %d", i, len(got), commits)
			}
		}
	})
}
