//go:build long

package zeoclient

import (
	"context"
	"iter"
	"sync/atomic"
	"testing"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// countLeaks counts the data files that a server before ZEO 5.4 would keep open.
func countLeaks(f *fake) *atomic.Int64 {
	leaks := new(atomic.Int64)
	f.setHook(func(c *fakeConn, m zeowire.Message) bool {
		if m.Name == zeowire.IteratorGC {
			args, _ := m.Args.Items()
			ids, _ := args[0].Items()
			id, _ := ids[0].Int()
			f.mu.Lock()
			defer f.mu.Unlock()
			if it := c.iterators[id]; it != nil && it.isTxn && it.tid != 0 {
				leaks.Add(1)
			}
		}
		return false
	})
	return leaks
}

func TestSearchesLeaveNoFilesOpenOnThePythonServer(t *testing.T) {
	t.Parallel()
	const transactions = 2 * maxSkipped
	f := startFake(t)
	logOf(f, transactions, 1, 1)
	leaks, s := countLeaks(f), connectTo(t, f, nil)
	search := func(ctx context.Context, from storage.TID, n int) {
		t.Helper()
		next, stop := iter.Pull2(s.Iterate(ctx, from, storage.MaxTID))
		for i := range storage.TID(n) {
			if txn, err, _ := next(); txn == nil || txn.TID != from+10*i {
				t.Fatalf("transaction %d from %v is %v: %v", i, from, txn, err)
			}
		}
		stop()
		until(t, "the release of the server's iterators", func() bool { return f.iterators() == 0 })
	}
	for _, remaining := range []storage.TID{0, 1, 2, 100} {
		search(bounded(t), 10*(transactions-remaining), 1)
	}
	if n := leaks.Load(); n != 0 {
		t.Fatalf("searches near the end left %d files open", n)
	}
	headers := loadhint.HeadersOnly(bounded(t))
	for range 10 {
		search(headers, 10, 3)
	}
	search(headers, 10, transactions)
	if n := leaks.Load(); n > 2 {
		t.Errorf("repeated searches left %d files open, want only those of the first", n)
	}
}
