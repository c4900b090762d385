//go:build long

package archive_test

import (
	"bytes"
	"errors"
	"testing"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestTransactionLargerThanMemoryLimit(t *testing.T) {
	withSite(t, func(s *site) {
		s.commit(s.db, "small")
		data := bytes.Repeat([]byte("x"), 1<<20)
		large := storagetest.Transact(s, s.db, storage.Meta{}, func(txn storage.Txn) (err error) {
			for oid := range storage.OID(66) {
				err = errors.Join(err, txn.Store(s.Context(), oid+1, 0, data))
			}
			return err
		})
		s.commit(s.db, "in the next part")
		s.ok(s.sync(s.db, "site"))
		s.count("parts", len(s.store.keys(".tar.zst")), 2)
		p, err := s.open().Resolve(s.Context(), archive.Target{At: large})
		s.ok(err)
		records := 0
		for txn, err := range p.Iterate(s.Context(), large, storage.MaxTID) {
			s.ok(err)
			for r, err := range txn.Records {
				if s.ok(err); bytes.Equal(r.Data, data) {
					records++
				}
			}
		}
		s.count("intact records", records, 66)
	})
}
