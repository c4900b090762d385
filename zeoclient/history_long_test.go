//go:build long

package zeoclient

import (
	"testing"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// The server scans the log from its end for each request, so the client must not request batches of
// constant size.
func TestASearchInALongUndoLogEnds(t *testing.T) {
	t.Parallel()
	const all = 100_000
	f := startFake(t)
	s := connectTo(t, f, nil)
	seen := int64(0) // entries that the server has scanned
	f.setHook(func(c *fakeConn, m zeowire.Message) bool {
		if m.Name != zeowire.UndoLog {
			return false
		}
		args, _ := m.Args.Items()
		first, _ := args[0].Int()
		count, _ := args[1].Int()
		end := min(first-count, all)
		seen += end
		var entries []zeowire.Value
		for n := first; n < end; n++ {
			entries = append(entries, zeowire.Dict(zeowire.Entry("id", zeowire.UndoID(storage.TID(all-n)))))
		}
		c.reply(m, zeowire.List(entries...))
		return true
	})
	next := storage.TID(all)
	log, err := s.UndoLog(bounded(t), 0, 20, func(i storage.TxnInfo) bool {
		if i.TID != next {
			t.Fatalf("transaction %v comes, want %v", i.TID, next)
		}
		next--
		return i.TID == 1
	})
	if err != nil || len(log) != 1 {
		t.Errorf("%d transactions are found, %v", len(log), err)
	}
	if seen > 10*all {
		t.Errorf("the server went over %d transactions for %d", seen, all)
	}
}
