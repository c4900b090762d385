//go:build long

package zeoserver_test

import (
	"slices"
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

// In every protocol version, invalidations of a burst are batched, a commit after a pause is sent
// at once, and the last commit of a burst is not delayed further.
func TestManyClientsReceiveEachInvalidationOnceAndPromptly(t *testing.T) {
	inBubble(t, 0, func(b *bubble) {
		const clients, thick = 100, 200
		kinds := []struct {
			enc   zeowire.Encoding
			hello string
		}{{zeowire.Pickle, "Z5"}, {zeowire.Msgpack, "M5"}, {zeowire.Pickle2, "Z5"}, {zeowire.Pickle2, "Z308"}, {zeowire.Pickle2, "Z310"}}
		writer, _ := b.connect(zeowire.Pickle, "Z5")
		var all [clients][]timedInvalidation
		var conns [clients]*countedReads
		var before [clients]int
		for i := range all {
			k := kinds[i%len(kinds)]
			var c *client
			c, conns[i] = b.connect(k.enc, k.hello)
			before[i] = conns[i].count
			b.all.Go(func() { all[i] = c.listen() })
		}
		var commits []timedInvalidation
		commit := func() {
			n := uint64(len(commits) + 1)
			tid := writer.commit(write{n, 0, "x"}, write{n + 1000, 0, "y"})
			commits = append(commits, timedInvalidation{tid, []uint64{n, n + 1000}, time.Now()})
		}
		commit()
		time.Sleep(time.Second)
		for range thick {
			commit()
			time.Sleep(100 * time.Microsecond)
		}
		time.Sleep(time.Second)
		commit()
		synctest.Wait()
		b.srv.Close()
		synctest.Wait()
		for i, got := range all {
			if len(got) != len(commits) {
				t.Fatalf("client %d heard of %d commits of %d", i, len(got), len(commits))
			}
			for j, h := range got {
				want := commits[j]
				late := h.at.Sub(want.at)
				if h.tid != want.tid || !slices.Equal(h.oids, want.oids) || late > maxInvalidationDelay {
					t.Fatalf("client %d heard of %v %v after %v, want %v %v", i, h.tid, h.oids, late, want.tid, want.oids)
				}
				if alone := j == 0 || j == 1 || j == len(commits)-1; alone && late != 0 {
					t.Errorf("client %d heard of commit %d, after a pause, %v late", i, j, late)
				}
			}
			if n := conns[i].count - before[i]; n > thick/5 {
				t.Errorf("client %d was written to %d times for %d commits", i, n, len(commits))
			}
		}
	})
}
