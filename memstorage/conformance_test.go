package memstorage_test

import (
	"testing"

	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestConformance(t *testing.T) {
	t.Parallel()
	storagetest.Run(t, storagetest.Fixture{
		Open: func(testing.TB) storage.Storage { return memstorage.New("mem") },
		Reopen: func(t testing.TB, s storage.Storage) storage.Storage {
			if err := s.Close(); err != nil {
				t.Fatal(err)
			}
			return s.(*memstorage.Storage).Another("reopened")
		},
		Second: func(_ testing.TB, s storage.Storage) storage.Storage {
			return s.(*memstorage.Storage).Another("second")
		},
		Capabilities: storagetest.All,
	})
}
