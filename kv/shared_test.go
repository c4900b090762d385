package kv

import (
	"testing"

	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
)

func TestTransactionsOfOneStorageShareTheirCache(t *testing.T) {
	t.Parallel()
	one, other := memstorage.New("one"), memstorage.New("other")
	defer one.Close()
	defer other.Close()
	cacheOf := func(s storage.Storage) (c *cache) {
		err := storage.View(t.Context(), s, func(tx *storage.Tx) error {
			s, _ := sessionOf(tx, false)
			c = s.cache
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
		return c
	}
	if first := cacheOf(one); cacheOf(one) != first || cacheOf(other) == first {
		t.Error("the cache does not belong to the storage")
	}
}
