package staging

import (
	"os"
	"reflect"
	"testing"

	"github.com/zeoraid/raidstorage/cmd/zeoraid/internal/location"
	"github.com/zeoraid/raidstorage/internal/mirror/compare"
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
	check(s.t, err)
	check(s.t, s.db.TruncateAfter(s.t.Context(), after, last))
	return before
}

// Without rule O8: an operator forces the wrong backend, and no command brings back the commits that
// the other one has set aside.
func TestEverySavedHistoryCanBeRestored(t *testing.T) {
	s, other := newSite(t), newSite(t)
	first, second := s.add(1), s.add(1)
	ends := []storage.TID{s.undo(s.store(second))}
	want := []string{s.truncate(second)}
	ends = append(ends, s.add(2))
	want = append(want, s.truncate(first))
	ends = append(ends, s.add(1))
	want = append(want, contents(t, s.live()))
	wantContents(t, s.saved(0), want[0])
	s.restore(other.live(), other.add(1)) // the first history now lies in three saved files
	for n := range want {
		s.restore(s.saved(n), ends[n])
		wantContents(t, s.live(), want[n])
	}
	check(t, os.Remove(s.saved(0).Target))
	s.truncate(first)
	if files := location.SavedFiles(s.Path); len(files) != 6 || files[5] != s.saved(6).Target {
		t.Errorf("saved files: %v", files)
	}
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
	check(t, err)
	defer saved.Close()
	if got := loads(saved); !reflect.DeepEqual(got, want) {
		t.Errorf("got  %v\nwant %v", got, want)
	}
	if fork, err := compare.LastCommon(ctx, saved, s.db, storage.MaxTID, false); fork.Last != tids[2] || fork.Extra != 3 {
		t.Errorf("fork: %+v, %v", fork, err)
	}
}

func TestIncompleteHistoryIsRefused(t *testing.T) {
	for _, cause := range []string{"", "was packed beyond", "refers to object", "an older version", "has changed", "neither"} {
		t.Run(cause, func(t *testing.T) {
			ctx, s := t.Context(), newSite(t)
			s.add(1)
			linked, fork := s.setRoot(101), s.setRoot()
			end := s.undo(fork)
			s.truncate(fork)
			switch last := s.setRoot(0); cause {
			case "":
				check(t, s.db.Pack(ctx, storage.PackOptions{Through: fork}))
				s.restore(s.saved(0), end)
				return
			case "was packed beyond":
				check(t, s.db.Pack(ctx, storage.PackOptions{Through: last}))
				check(t, os.Remove(s.Path+".old"))
			case "refers to object":
				check(t, s.db.Pack(ctx, storage.PackOptions{Through: fork, GC: true}))
			case "an older version":
				check(t, os.Remove(s.Path+".tr0.note"))
			case "has changed":
				check(t, os.Truncate(s.Path+".tr0", 20))
			case "neither":
				s.truncate(linked)
				check(t, os.Remove(s.Path+".tr1"))
			}
			_, err := s.Stage(ctx, job(s.saved(0), end))
			wantError(t, err, cause)
		})
	}
}

func TestTailWithoutNoteIsReadIfAnotherFileShowsItsPlace(t *testing.T) {
	s := newSite(t)
	fork, first := s.add(1), s.add(1)
	s.add(1)
	want := s.truncate(fork)
	s.restore(s.saved(0), first)
	check(t, os.Remove(s.Path+".tr0.note"))
	wantContents(t, s.saved(0), want)
}
