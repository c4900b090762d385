package staging

import (
	"os"
	"reflect"
	"testing"

	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func (s *site) setRoot(refs ...storage.OID) storage.TID {
	return storagetest.Commit(s.t, s.db, map[storage.OID]string{0: storagetest.Pickled("root", refs...)})
}

func (s *site) undo(tid storage.TID) storage.TID {
	return storagetest.Transact(s.t, s.db, storage.Meta{}, func(txn storage.Txn) error { return txn.(storage.UndoTxn).Undo(s.t.Context(), tid) })
}

// truncate returns the contents of the history that it ends.
func (s *site) truncate(after storage.TID) string {
	before := contents(s.t, s.live())
	last, err := s.db.LastTID(s.t.Context())
	testutil.Must(s.t, err)
	testutil.Must(s.t, s.db.TruncateAfter(s.t.Context(), after, last))
	return before
}

func TestSavedHistoryLoadsWhatTheOriginalDid(t *testing.T) {
	ctx, s := t.Context(), newSite(t)
	tids := []storage.TID{s.setRoot(), s.add(1), s.add(1)}
	tids = append(tids, s.undo(tids[1]), s.setRoot(0), s.add(1), storage.MaxTID)
	loads := func(db storage.Storage) (all []any) {
		for _, oid := range []storage.OID{0, 101, 102, 103, 104} {
			for _, before := range tids {
				rev, err := db.LoadBefore(ctx, oid, before)
				all = append(all, rev, err == nil)
			}
		}
		return all
	}
	want := loads(s.db)
	s.truncate(tids[2])
	s.undo(tids[2])
	s.add(1)
	saved, err := s.saved(0).Open(ctx, false)
	testutil.Must(t, err)
	defer saved.Close()
	if got := loads(saved); !reflect.DeepEqual(got, want) {
		t.Errorf("got  %v\nwant %v", got, want)
	}
	if fork, err := compare.LastCommon(ctx, saved, s.db, storage.MaxTID, false); fork.Last != tids[2] || fork.Extra != 3 {
		t.Errorf("fork: %+v, %v", fork, err)
	}
}

func TestTailWithoutNoteIsReadIfAnotherFileShowsItsPlace(t *testing.T) {
	s := newSite(t)
	fork, first := s.add(1), s.add(1)
	s.add(1)
	want := s.truncate(fork)
	s.restore(s.saved(0), first)
	testutil.Must(t, os.Remove(s.Path+".tr0.note"))
	wantContents(t, s.saved(0), want)
}
