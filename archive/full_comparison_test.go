package archive_test

import (
	"crypto/sha256"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/replica/blobaccept"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

const slowBlobs = 120

// upgradeSlowSite returns a mirror whose blobs take an hour to read, and the last of its two transactions.
func (s *site) upgradeSlowSite() (m *fickleMirror, last storage.TID) {
	for half := range storage.OID(2) {
		last = storagetest.Transact(s, s.db, storage.Meta{}, func(txn storage.Txn) error {
			for i := range storage.OID(slowBlobs / 2) {
				s.ok(storage.StoreBlob(s.Context(), txn, 2*i+1-half, 0, []byte(blobRecord), strings.NewReader("contract")))
			}
			return nil
		})
		s.ok(s.sync(s.db, "site"))
	}
	s.asReleased()
	m = newFickleMirror(s.db)
	m.delay = time.Hour / slowBlobs
	return m, last
}

func TestFullComparisonYieldsToClientsAndOperators(t *testing.T) {
	withSite(t, func(s *site) {
		m, last := s.upgradeSlowSite()
		ar, _ := s.start(m.source())
		pass(20 * time.Minute)
		if n := m.opened.Load(); n > 22 {
			s.Errorf("the comparison has read %d of 40 possible blobs", n)
		}
		blobs, err := ar.Blobs(s.Context())
		s.ok(err)
		asked := time.Now()
		s.ok(blobaccept.FuncOf(blobs)(s.Context(), []blobaccept.Blob{{TID: uint64(last), SHA256: sha256.Sum256([]byte("contract"))}}))
		if waited := time.Since(asked); waited > 2*time.Minute {
			s.Errorf("an acceptance has waited for %v", waited)
		}
		s.alerts(ar)
		s.store.setHook(func(string, string) error { return errStore })
		pass(5 * time.Minute)
		s.store.setHook(nil)
		pass(3 * time.Hour)
		s.alerts(ar)
		s.count("blobs read", int(m.opened.Load()), slowBlobs)
	})
}

func TestFullComparisonContinuesAfterRestarts(t *testing.T) {
	withSite(t, func(s *site) {
		m, _ := s.upgradeSlowSite()
		var read int64
		for range 5 {
			read = m.opened.Load()
			_, stop := s.start(m.source())
			pass(45 * time.Minute)
			s.ok(stop())
			s.reportsMarks() // the result of an operator's verification keeps the position
		}
		if n := m.opened.Load(); n != read || n < slowBlobs || n > slowBlobs+30 {
			s.Errorf("the comparison has read %d blobs, %d of them after the last start", n, n-read)
		}
	})
}

func TestFullComparisonFindsAConversionInALaterSlice(t *testing.T) {
	withSite(t, func(s *site) {
		m, last := s.upgradeSlowSite()
		ar, _ := s.start(m.source())
		pass(10 * time.Minute)
		m.setBlobs("longer contract")
		pass(5 * time.Hour)
		s.alerts(ar)
		s.restoresBlob(last, "longer contract")
	})
}

func TestFullComparisonWritesOneBaseForAllMarks(t *testing.T) {
	withSite(t, func(s *site) {
		m, _ := s.upgradeSlowSite()
		m.setBlobs("contract" + failsSums)
		ar, _ := s.start(m.source())
		pass(8 * time.Hour)
		s.alerts(ar, archive.AlertCorrupt)
		s.count("bases", len(s.store.keys("manifest")), 2)
	})
}
