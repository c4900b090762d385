package recordcache

import (
	"bytes"
	"testing"

	"github.com/zeoraid/raidstorage/storage"
)

func TestSharedCopiesAreBounded(t *testing.T) {
	const limit, objects, size = 1 << 20, 100, 5000
	c := New(limit)
	loadRange(c, 0, objects, size)
	for oid := range storage.OID(objects) {
		if rev, ok := c.GetShared(oid, Origin(oid+1), storage.MaxTID); !ok || !bytes.Equal(rev.Data, make([]byte, size)) {
			t.Fatalf("object %v has %d bytes, %v", oid, len(rev.Data), ok)
		}
		if kept := len(c.shards[0].shared) * size; kept == 0 || kept > limit/16 {
			t.Fatalf("the cache retains %d bytes of copies", kept)
		}
	}
}
