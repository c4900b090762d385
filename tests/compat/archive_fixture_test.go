package compat

import (
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// openFile opens Data.fs and blobs in dir until the test ends.
func openFile(t *testing.T, dir string) *filestorage.Storage {
	t.Helper()
	s, err := filestorage.Open(t.Context(), filepath.Join(dir, "Data.fs"), filestorage.Options{BlobDir: filepath.Join(dir, "blobs")})
	testutil.Must(t, err)
	t.Cleanup(func() { s.Close() })
	return s
}
