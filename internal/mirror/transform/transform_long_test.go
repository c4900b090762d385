//go:build long

package transform_test

import (
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestEncodedFileCanBeMirrored(t *testing.T) {
	t.Parallel()
	storagetest.RunMirrored(t, func(_ testing.TB, dir string) storage.Backend { return raidstorage.WithCodec(fileIn(dir), xor(1)) })
}

func TestCompressedMemoryCanBeMirrored(t *testing.T) {
	t.Parallel()
	storagetest.RunMirrored(t, func(testing.TB, string) storage.Backend {
		return raidstorage.WithCodec(memstorage.Backend("mem"), deflate())
	})
}
