//go:build long

package zeoclient

import (
	"testing"

	"github.com/zeoraid/raidstorage/storage"
)

func TestLargeTransactionCanBeRangedOverAgain(t *testing.T) {
	t.Parallel()
	f := startFake(t)
	logOf(f, 2, 300, 50000)
	s := connectTo(t, f, nil)
	for txn, err := range s.Iterate(bounded(t), 0, storage.MaxTID) {
		if err != nil {
			t.Fatal(err)
		}
		for range 2 {
			n := 0
			for r, err := range txn.Records {
				if err != nil || r.OID != storage.OID(n) {
					t.Fatalf("record %d: %v, %v", n, r.OID, err)
				}
				n++
			}
			if n != 300 {
				t.Errorf("%d records come", n)
			}
		}
	}
	until(t, "the release of the server's iterators", func() bool { return f.iterators() == 0 })
}
