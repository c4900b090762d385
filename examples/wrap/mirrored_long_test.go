//go:build long

package wrap_test

import (
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestCompressedFileCanBeMirrored(t *testing.T) {
	t.Parallel()
	storagetest.RunMirrored(t, func(_ testing.TB, dir string) storage.Backend {
		return compressedBackend("compressed", filepath.Join(dir, "Data.fs"))
	})
}
