//go:build long

package zeoserver_test

import (
	"testing"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// TestAbandonedRecordIteratorsDoNotBreakIteration abandons a record iterator for each transaction,
// as Python's client does.
func TestAbandonedRecordIteratorsDoNotBreakIteration(t *testing.T) {
	t.Parallel()
	const txns = 3000
	c := serve(t, zeoserver.Config{}).connect(t)
	c.commitMany(txns, 1)
	all := c.must("iterator_start", zeowire.None(), zeowire.None())
	for i := range txns {
		txn, _ := c.must("iterator_next", all).Items()
		records := c.must("iterator_record_start", all, txn[0])
		if rec, _ := c.must("iterator_record_next", records).Items(); len(rec) != 4 || !rec[1].Equal(txn[0]) {
			t.Fatalf("transaction %d: %v", i, rec)
		}
	}
	if v := c.must("iterator_next", all); !v.IsNone() {
		t.Errorf("after the last one: %v", v)
	}
}
