package blobstore

import (
	"testing"

	"github.com/zeoraid/raidstorage/storage"
)

// A filter that forgets ranges lists their directories again and again.
func TestBlobFilterCoversALargeDatabase(t *testing.T) {
	t.Parallel()
	const objects = 62_000_000
	filter := newFilter(&directory{})
	for oid := storage.OID(0); oid < objects; oid += 256 {
		filter.remember(oid, oidRange{valid: true})
	}
	if !filter.covers(0) {
		t.Error("the first range was forgotten")
	}
}

func TestBlobFilterNeedsNoListingForTheNeighborsOfNewBlobs(t *testing.T) {
	t.Parallel()
	filter := newFilter(&directory{})
	filter.remember(0, oidRange{valid: true, level: 3})
	filter.add(1000)
	for oid := range storage.OID(1 << 17) {
		if got := filter.excludes(oid); got != (oid != 1000) {
			t.Fatalf("excludes(%v) = %v", oid, got)
		}
	}
}
