//go:build long

package remote_test

import (
	"os"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/storage"
)

func TestResyncSendsOnlyTheBlobsThatTheHostHasNotSaved(t *testing.T) {
	t.Parallel()
	const size = 100 << 10
	source := fillSource(t, 10, size) // four blobs have that size
	for _, resends := range []bool{false, true} {
		link := &fillLink{resends: resends}
		h := newSetAside(t, link, source)
		damaged, _ := h.blob(t, true, 1)
		noError(t, os.Remove(damaged))
		noError(t, os.WriteFile(damaged, []byte(strings.Repeat("x", size)), 0o400))
		first, want := link.sent.Swap(0), int64(3)
		if h.fill(t, source); resends {
			want = 0
		}
		if omitted, trips := (first-link.sent.Load()+size/2)/size, link.trips.Load(); omitted != want || trips >= 10 {
			t.Errorf("older host %v: omitted %d large blobs in %d round trips, want %d", resends, omitted, trips, want)
		}
		for oid := storage.OID(1); oid < 20; oid += 2 {
			_, saved := h.blob(t, true, oid)
			if _, live := h.blob(t, false, oid); os.SameFile(saved, live) != (oid != 1) {
				t.Errorf("older host %v: the blob of %v is shared: %v", resends, oid, oid == 1)
			}
		}
	}
}
