package storage_test

import (
	"context"
	"errors"
	"iter"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// commitAt commits a transaction with the tid of a time.
func commitAt(t *testing.T, s storage.Storage, oid storage.OID, at time.Time) storage.TID {
	t.Helper()
	tid := storage.NextTID(at, 0)
	storagetest.Transact(t, s, storage.Meta{TID: tid}, func(txn storage.Txn) error { return txn.Store(t.Context(), oid, 0, []byte("a")) })
	return tid
}

// firstOfFeed returns the first tid or error of a feed.
func firstOfFeed(feed iter.Seq2[*storage.Transaction, error]) (storage.TID, error) {
	for txn, err := range feed {
		if err != nil {
			return 0, err
		}
		return txn.TID, nil
	}
	return 0, errors.New("the feed ended without an error")
}

func TestFollowSinceStartsAtAnyTime(t *testing.T) {
	t.Parallel()
	s := openFile(t)
	at := time.Date(2019, 5, 6, 7, 8, 9, 123456789, time.UTC)
	first, second := commitAt(t, s, 1, at), commitAt(t, s, 2, at.Add(time.Second))
	for _, c := range []struct {
		name  string
		since time.Time
		want  storage.TID
	}{
		{"the zero time", time.Time{}, first},
		{"before the log", at.Add(-time.Millisecond), first},
		{"the time of a transaction", first.Time(), second},
		{"between two transactions", at.Add(time.Millisecond), second},
		{"another time zone", at.Add(2 * time.Millisecond).In(time.FixedZone("", -7200)), second},
	} {
		feed := storage.FollowSince(t.Context(), s, c.since)
		for range 2 { // each iteration starts over
			if got, err := firstOfFeed(feed); err != nil || got != c.want {
				t.Errorf("%s: the feed yields %v, %v; want %v", c.name, got, err, c.want)
			}
		}
	}
	lost := storage.NextTID(at.Add(time.Millisecond), 0)
	if _, err := firstOfFeed(storage.Follow(t.Context(), s, lost)); !errors.As(err, new(*storage.RolledBackError)) {
		t.Errorf("after FollowSince, Follow takes a lost transaction for a time: %v", err)
	}
}

func TestFollowSinceWaitsForAFutureTime(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := memstorage.New("mem")
		defer s.Close()
		at := time.Now().Add(1234567 * time.Microsecond)
		commitAt(t, s, 1, time.Now())
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		var got storage.TID
		ended := make(chan error, 1)
		go func() {
			var err error
			got, err = firstOfFeed(storage.FollowSince(ctx, s, at))
			ended <- err
		}()
		synctest.Wait()
		commitAt(t, s, 2, at.Add(-time.Millisecond))
		want := commitAt(t, s, 3, at.Add(time.Millisecond))
		if err := <-ended; err != nil || got != want {
			t.Errorf("the feed yields %v, %v; want %v", got, err, want)
		}
	})
}

func TestFollowSinceFailsIfAPackHasPassedTheTime(t *testing.T) {
	t.Parallel()
	s := memstorage.New("mem")
	defer s.Close()
	at := time.Date(2017, 5, 6, 7, 8, 9, 123456789, time.UTC)
	commitAt(t, s, 1, at.Add(-time.Second))
	if err := s.Pack(t.Context(), storage.PackOptions{Through: commitAt(t, s, 2, at.Add(time.Second))}); err != nil {
		t.Fatal(err)
	}
	_, err := firstOfFeed(storage.FollowSince(t.Context(), s, at))
	if !errors.As(err, new(*storage.InvalidError)) || errors.As(err, new(*storage.RolledBackError)) {
		t.Errorf("the feed ends with %v", err)
	}
}
