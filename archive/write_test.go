//go:build long

package archive_test

import (
	"strings"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// The second part of a base is filled while the first, which uploads their common blob, is stored.
func TestPartsOfABaseWaitForACommonBlob(t *testing.T) {
	withSite(t, func(s *site) {
		storagetest.Transact(s, s.db, storage.Meta{}, func(txn storage.Txn) error {
			return storage.StoreBlob(s.Context(), txn, 2, 0, make([]byte, 32<<20), strings.NewReader("common blob"))
		})
		s.commit(s.db, "second part", "common blob")
		failure := error(syscall.ENOSPC)
		s.store.setHook(func(op, key string) error {
			if op != "put" || !strings.HasPrefix(key, "blobs/") {
				return nil
			}
			synctest.Wait() // until the reader has got ahead
			return failure
		})
		err := s.sync(s.db, "site")
		if s.fails(err, syscall.ENOSPC, "upload blobs/"); !strings.Contains(archive.Hint(err), "disk is full") {
			s.Errorf("hint = %q", archive.Hint(err))
		}
		s.count("parts", len(s.store.keys(".tar.zst")), 0)

		failure = nil
		s.ok(s.sync(s.db, "site"))
		s.count("parts", len(s.store.keys(".tar.zst")), 2)
		s.count("blobs", len(s.store.keys("blobs/")), 1)
		_, err = s.restore(archive.Target{})
		s.ok(err)
	})
}
