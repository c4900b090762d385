//go:build long

package archive_test

import (
	"strings"
	"sync"
	"testing"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/storage"
)

func TestPackDuringABaseOmitsRemovedBlobs(t *testing.T) {
	t.Parallel()
	s := newSite(t, archive.Options{})
	s.db = fileMirror(t, t.TempDir())
	var last storage.TID
	for i := range 60 { // more than are uploaded in parallel
		last = s.storeBlob(strings.Repeat("x", i+1))
	}
	pack := sync.OnceValue(func() error {
		return s.db.(storage.Packer).Pack(t.Context(), storage.PackOptions{Through: last})
	})
	s.store.setHook(func(op, key string) error {
		if op == "put" && strings.HasPrefix(key, "blobs/") {
			return pack()
		}
		return nil
	})
	ar := s.archiver()
	s.ok(ar.Sync(t.Context(), archive.Source{Storage: s.db}))
	s.alerts(ar)
	if got := ar.Status().Restorable; got != (archive.Range{From: last, Through: last}) {
		t.Errorf("restorable = %v, want only %v", got, last)
	}
	_, err := s.open().Verify(t.Context(), archive.VerifyOptions{Full: true, Source: s.db})
	s.ok(err)
}
