package zeoclient

import (
	"testing"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

func TestCurrentRecordsReadAhead(t *testing.T) {
	t.Parallel()
	f := startFake(t)
	logOf(f, 1, 1000, 100)
	s := connectTo(t, f, nil)
	n := 0
	for r, err := range s.CurrentRecords(bounded(t), 0) {
		if err != nil || r.OID != storage.OID(n) {
			t.Fatalf("object %v comes, %v; want %d", r.OID, err, n)
		}
		n++
	}
	f.mu.Lock()
	turns := f.turns
	f.mu.Unlock()
	if n != 1000 || turns > 900 {
		t.Errorf("%d records took %d turns", n, turns)
	}
	t.Logf("%d turns", turns)
}

// Python's FileStorage closes its file when the disk is full, and then raises the same error as at
// the end of an iteration. So does a reply that cannot be encoded.
func TestClosedStorageIsNotMistakenForAnEmptyOne(t *testing.T) {
	t.Parallel()
	for _, text := range []string{"closed", "seek of closed file", "I/O operation on closed file", "Couldn't pickle response"} {
		f := startFake(t)
		logOf(f, 1, 10, 0)
		s := connectTo(t, f, nil)
		f.setHook(func(c *fakeConn, m zeowire.Message) bool {
			if m.Name == zeowire.RecordIternext || m.Name == zeowire.LoadBefore {
				c.raise(m, zeowire.ValueError(text))
				return true
			}
			return false
		})
		var last error
		for _, err := range s.CurrentRecords(bounded(t), 0) {
			last = err
		}
		wantError[*ServerError](t, text, last)
	}
}
