package filestorage_test

import (
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// Otherwise a long history on a slow disk exceeds the read timeout, and the mirror drops the backend.
func TestHistoryReportsProgress(t *testing.T) {
	t.Parallel()
	s, err := filestorage.Open(t.Context(), filepath.Join(t.TempDir(), "Data.fs"), filestorage.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	for range 3 {
		storagetest.Commit(t, s, map[storage.OID]string{0: "root"})
	}
	reports := 0
	if infos, err := s.History(deadline.Observe(t.Context(), func() { reports++ }), 0, 10); err != nil || reports < len(infos) {
		t.Errorf("%d reports for %d entries, error %v", reports, len(infos), err)
	}
}
