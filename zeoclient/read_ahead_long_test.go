//go:build long

package zeoclient_test

import (
	"errors"
	"testing"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestReadAheadSavesRoundTrips(t *testing.T) {
	t.Parallel()
	const n = 1000
	mirror := storagetest.NewMirror(t, "a", "b")
	commitRing(t, mirror, n)
	server, opts := readAheadFrom(t, mirror.Mirror, false)
	walk := func(s storage.Storage) (roundTrips int64) {
		before := server.Status()["1"].Loads
		for oid := range storage.OID(n) {
			if r, err := storage.Load(t.Context(), s, oid); err != nil || string(r.Data) != ringNode("first", oid, n) {
				t.Fatalf("object %v: %q, %v", oid, r.Data, err)
			}
		}
		return server.Status()["1"].Loads - before
	}
	s := connected(t, opts)
	if _, err := s.LoadBefore(loadhint.Optional(t.Context()), 0, storage.MaxTID); !errors.Is(err, loadhint.ErrWouldWait) {
		t.Errorf("an optional load of an uncached object returned %v", err)
	}
	for range 2 {
		if got := walk(s); got > n/10 {
			t.Errorf("%d loads took %d round trips", n, got)
		}
		s.Packed() // the server must learn that the cache is empty
	}
	if got := server.Status()["1"].ReadAhead; got.Used < n/2 || got.Used > got.Sent || got.UsedBytes != got.Used*int64(len(ringNode("first", 0, n))) {
		t.Errorf("the server counts %+v", got)
	}
	if _, err := storage.Load(t.Context(), s, n); !errtype.Is[*storage.NotFoundError](err) {
		t.Errorf("a load of a missing object returned %v", err)
	}

	_, proxied := readAheadFrom(t, connected(t, opts), false)
	if got := walk(connected(t, proxied)); got > n/10 {
		t.Errorf("through a second server, %d loads took %d round trips", n, got)
	}
	opts.ReadAhead = false
	if got := walk(connected(t, opts)); got != n {
		t.Errorf("without read-ahead, %d loads took %d round trips", n, got)
	}
	opts.ReadAhead, opts.CacheBytes = true, 0
	if err := opts.Validate(); !errtype.Is[*storage.InvalidError](err) {
		t.Errorf("ReadAhead without a cache: %v", err)
	}
}
