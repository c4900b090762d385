//go:build long

package archive_test

import (
	"bytes"
	"errors"
	"sync"
	"testing"
	"time"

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

func TestPackUploadsNothingAndIdleArchiverOnlyListsRunsAndClaims(t *testing.T) {
	withSite(t, func(s *site) {
		s.commit(s.db, "a", "old")
		ar, stop := s.run()
		last := s.commit(s.db, "b", "new")
		pass(5 * time.Hour)
		unpacked := s.clone(last)
		if limit, err := ar.PackLimit(); limit != last || err != nil {
			s.Fatalf("PackLimit = %v, %v", limit, err)
		}
		s.store.setHook(nil)
		s.pack(s.db, last)
		pass(3 * time.Hour)
		looks := len(s.store.called("list log/" + ar.Status().Run))
		s.count("looks at the end of the run", looks, 3*60)
		s.count("requests besides listing runs", len(s.store.called(""))-len(s.store.called("list runs/"))-len(s.store.called("list claims/")), looks)
		s.ok(stop())
		s.run()
		s.count("timelines", len(s.timelines()), 1)
		s.count("uploads", len(s.store.called("put")), 2) // the new run and its copy
		s.restores(archive.Target{}, unpacked)
	})
}

// Without rule B1: A fenced leader or a cloned server replaces a segment with a different history.
func TestClonesAreKeptApartAndReported(t *testing.T) {
	withSite(t, func(s *site) {
		s.commit(s.db, "a")
		ar, _ := s.run()
		clone := s.clone(storage.MaxTID)
		cloneAr, stopClone := s.start(archive.Source{Storage: clone, ID: "site"})
		s.commit(clone, "staging")
		s.commit(s.db, "production")
		pass(time.Hour)
		s.alerts(ar, archive.AlertClones)
		s.alerts(cloneAr, archive.AlertClones)
		_, err := s.restore(archive.Target{})
		s.fails(err, archive.ErrClones, ar.Status().Run)
		_, err = s.open().Expire(s.Context(), archive.ExpireOptions{Retention: time.Second})
		s.fails(err, archive.ErrClones, "")
		s.restores(archive.Target{Run: ar.Status().Run}, s.db)
		s.restores(archive.Target{Run: cloneAr.Status().Run}, clone)
		s.ok(stopClone())
		s.ok(s.open().Adopt(s.Context(), ""))
		pass(2 * time.Hour)
		s.alerts(ar)
		s.restores(archive.Target{}, s.db)
	})
}

// Without rule B2: After a crash, a restore point looks complete and is not.
func TestNextRunResumesAfterACrashAtAnyRequest(t *testing.T) {
	withSite(t, func(s *site) {
		for n, crashed := 0, true; crashed; n++ {
			s := newSite(s.T, archive.Options{})
			var mu sync.Mutex
			left := n
			s.store.setHook(func(op, _ string) error {
				mu.Lock()
				defer mu.Unlock()
				if op == "put" || op == "stored" {
					left--
				}
				if left < 0 {
					return errStore
				}
				return nil
			})
			s.commit(s.db, "a", "one")
			err := s.sync(s.db, "site")
			s.commit(s.db, "b", "two")
			crashed = errors.Join(err, s.sync(s.db, "site")) != nil
			s.store.setHook(nil)
			pass(time.Second)
			s.ok(s.sync(s.db, "site"))
			s.restores(archive.Target{}, s.db)
		}
	})
}
