//go:build long

package filestorage_test

import (
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestDurableFileStorageConforms(t *testing.T) {
	t.Parallel()
	storagetest.Run(t, fixture(filestorage.Sync))
}

func TestFileStorageConforms(t *testing.T) {
	t.Parallel()
	storagetest.Run(t, fixture(filestorage.NoSync))
}
