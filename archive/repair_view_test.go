package archive_test

import (
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// readAsRepair reads the transactions from first through last, as the repair of a block does, and returns how many there are.
func (s *site) readAsRepair(ar *archive.Archiver, first, last storage.TID) (n int) {
	for txn, err := range ar.Iterate(heal.WithMode(s.Context(), heal.Strict), first, storage.MaxTID) {
		s.ok(err)
		for _, err := range txn.Records {
			s.ok(err)
		}
		if n++; txn.TID == last {
			break
		}
	}
	return n
}

func TestRepairsOfNeighboringBlocksShareTheirRequests(t *testing.T) {
	withSite(t, func(s *site) {
		first, second := s.commit(s.db, "first"), s.commit(s.db, "second")
		ar, _ := s.run()
		s.count("transactions", s.readAsRepair(ar, first, second), 2)
		before := len(s.store.called(""))
		for range 10 {
			s.count("transactions", s.readAsRepair(ar, second, second), 1)
		}
		s.count("further requests", len(s.store.called(""))-before, 0)
	})
}

func TestRepairSeesWhatWasArchivedSinceTheLast(t *testing.T) {
	withSite(t, func(s *site) {
		s.cfg.Interval = time.Second
		first := s.commit(s.db, "first")
		ar, _ := s.run()
		s.count("transactions", s.readAsRepair(ar, first, first), 1)
		second := s.commit(s.db, "second")
		pass(2 * time.Second)
		s.count("transactions across the end of the earlier survey", s.readAsRepair(ar, first, second), 2)
		third := s.commit(s.db, "third")
		pass(2 * time.Second)
		s.count("transactions after it", s.readAsRepair(ar, third, third), 1)
	})
}
