package kv

import (
	"testing"

	"github.com/zeoraid/raidstorage/internal/format/btrees"
	"github.com/zeoraid/raidstorage/storage"
)

func TestCacheIsBoundedAndNeedsEqualRecords(t *testing.T) {
	t.Parallel()
	var c cache
	record := make([]byte, cacheBytes/10)
	for range 20 { // a replaced node no longer counts
		c.addNode(1, record, btrees.Node{})
	}
	if c.node(1, record) == nil || c.node(1, record[1:]) != nil {
		t.Error("the cache misses an equal record, or returns the node of another")
	}
	for oid := range storage.OID(12) {
		c.addNode(oid, record, btrees.Node{})
	}
	if c.node(1, record) != nil || c.node(11, record) == nil {
		t.Error("the full cache has kept an old node, or lacks a new one")
	}
}
