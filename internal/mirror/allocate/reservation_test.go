package allocate_test

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/internal/mirror/allocate"
	"github.com/zeoraid/raidstorage/storage"
)

// markStore is the part of a membership store that reserves ids.
type markStore struct {
	marks  allocate.Marks
	isDown bool
}

func (s *markStore) reserve(_ context.Context, floor, step allocate.Marks) (allocate.Marks, error) {
	if s.isDown {
		return allocate.Marks{}, errors.New("the store is down")
	}
	from := allocate.Marks{TID: max(s.marks.TID, floor.TID), OID: max(s.marks.OID, floor.OID)}
	s.marks = allocate.Marks{TID: from.TID + step.TID, OID: from.OID + step.OID}
	return from, nil
}

// config returns a configuration that starts no background work.
func (s *markStore) config(t *testing.T) allocate.Config {
	return allocate.Config{Reserve: s.reserve, Headroom: 10, Clock: time.Now, Logger: slog.New(slog.DiscardHandler),
		IsFenced: func(error) bool { return false }, Start: func(func()) bool { return false }, Context: t.Context()}
}

// allocators returns the ways in which a commit gets its tid.
func allocators() map[string]func(context.Context, *allocate.TIDs) (storage.TID, error) {
	now := func() storage.TID { return storage.TIDFromTime(time.Now()) }
	return map[string]func(context.Context, *allocate.TIDs) (storage.TID, error){
		"serial": func(ctx context.Context, tids *allocate.TIDs) (storage.TID, error) { return tids.Next(ctx, 0) },
		"prepared": func(ctx context.Context, tids *allocate.TIDs) (storage.TID, error) {
			if err := tids.EnsureHeadroom(ctx, 0); err != nil {
				return 0, err
			}
			return tids.NextReserved(ctx, 0, now())
		},
		"prepared, after a foreign transaction": func(ctx context.Context, tids *allocate.TIDs) (storage.TID, error) {
			return tids.NextReserved(ctx, now(), now())
		},
		"imported": func(ctx context.Context, tids *allocate.TIDs) (storage.TID, error) {
			return now(), tids.Claim(ctx, now())
		},
	}
}

// After a crash, the stored mark is all that shows which tids may be in use (rule C2).
func TestEveryTIDIsReservedBeforeItIsUsed(t *testing.T) {
	for name, next := range allocators() {
		for _, isExclusive := range []bool{false, true} {
			synctest.Test(t, func(t *testing.T) {
				var store markStore
				cfg := store.config(t)
				cfg.Exclusive = isExclusive
				tids := allocate.NewTIDs(cfg)
				tids.Resume(0, allocate.Range{})
				var err error
				for second := range 40 {
					var tid storage.TID
					store.isDown = second >= 20
					if tid, err = next(t.Context(), tids); err == nil && tid > store.marks.TID || err != nil && !store.isDown {
						t.Fatalf("%s, second %d: got tid %v, %v, and the mark is %v", name, second, tid, err, store.marks.TID)
					}
					time.Sleep(time.Second) // simulated time
				}
				if err == nil {
					t.Errorf("%s: commits continue although the reservation has run out", name)
				}
			})
		}
	}
}

func TestTIDsThatAnotherServerHasReservedAreSkipped(t *testing.T) {
	for _, name := range []string{"serial", "prepared"} {
		synctest.Test(t, func(t *testing.T) {
			var store markStore
			var theirs allocate.Range
			tids := allocate.NewTIDs(store.config(t))
			tids.Resume(0, allocate.Range{})
			for second := range 30 {
				tid, err := allocators()[name](t.Context(), tids)
				if err != nil || theirs.After < tid && tid <= theirs.Through {
					t.Fatalf("%s: got tid %v, %v, and the other server has %v", name, tid, err, theirs)
				}
				if second == 0 {
					theirs = allocate.Range{After: store.marks.TID, Through: store.marks.TID + allocate.TIDStep}
					store.marks.TID = theirs.Through
				}
				time.Sleep(time.Second) // simulated time
			}
		})
	}
}

func TestUnusedTIDsAreSkippedAfterALaterReservation(t *testing.T) {
	t.Parallel()
	now := storage.TIDFromTime(time.Now())
	unused := allocate.Range{After: now, Through: now + allocate.TIDStep}
	mark := now + 100*allocate.TIDStep
	store := markStore{marks: allocate.Marks{TID: mark}}
	tids := allocate.NewTIDs(store.config(t))
	tids.Resume(mark, unused)
	if tid, err := tids.Next(t.Context(), 0); err != nil || tid <= mark {
		t.Errorf("got tid %v, %v, and a predecessor may have used all up to %v", tid, err, mark)
	}
}

// A restored copy of the membership store must not repeat the tids that followed it (rule C2).
func TestRestoredCheckpointDoesNotRepeatTIDsWhileTheClockIsBehind(t *testing.T) {
	t.Parallel()
	ahead := storage.TIDFromTime(time.Now().Add(time.Hour))
	unused := allocate.Range{After: ahead, Through: ahead + allocate.TIDStep}
	firsts := make(map[storage.TID]bool)
	for range 5 {
		store := markStore{marks: allocate.Marks{TID: unused.Through}}
		tids := allocate.NewTIDs(store.config(t))
		tids.Resume(unused.Through, unused)
		tid, err := tids.Next(t.Context(), ahead)
		if err != nil {
			t.Fatal(err)
		}
		firsts[tid] = true
	}
	if len(firsts) == 1 {
		t.Errorf("every start begins with the same tid: %v", firsts)
	}
}

// An oid that is not reserved goes to a second object after a failover, and an invalid one cannot be stored (rule C9).
func TestEveryOIDIsReservedAndValid(t *testing.T) {
	for name, test := range map[string]struct {
		mark  storage.OID
		fails bool
	}{
		"the store fails":  {100, true},
		"the oids run out": {storage.MaxGivenOID - 5000, false},
	} {
		for _, term := range []func() uint64{nil, func() uint64 { return 1 }} {
			synctest.Test(t, func(t *testing.T) {
				store := markStore{marks: allocate.Marks{OID: test.mark}}
				cfg := store.config(t)
				var background []func()
				cfg.Term, cfg.Start = term, func(f func()) bool { background = append(background, f); return true }
				oids, last := allocate.NewOIDs(cfg), test.mark
				for range 100 {
					for ; len(background) > 0; background = background[1:] {
						background[0]()
					}
					got, err := oids.Take(t.Context(), 100)
					if err != nil {
						return
					}
					if got[0] <= last || got[99] > min(store.marks.OID, storage.MaxGivenOID) {
						t.Fatalf("%s: got oids %v to %v after %v, and the mark is %v", name, got[0], got[99], last, store.marks.OID)
					}
					last, store.isDown = got[99], test.fails
				}
				t.Errorf("%s: the oids have no end", name)
			})
		}
	}
}
