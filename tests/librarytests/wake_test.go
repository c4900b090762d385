package librarytests

import (
	"context"
	"errors"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// batchDelay is how long a woken feed waits for further commits.
const batchDelay = time.Millisecond

// polledStorage counts the calls of LastTID, and hides the transactions after limit, unless that is 0.
type polledStorage struct {
	storage.Forwarder
	polls atomic.Int64
	limit atomic.Uint64
}

func (s *polledStorage) LastTID(ctx context.Context) (storage.TID, error) {
	s.polls.Add(1)
	last, err := s.Inner.LastTID(ctx)
	if limit := storage.TID(s.limit.Load()); limit != 0 {
		last = min(last, limit)
	}
	return last, err
}

// followInBackground sends nil for each transaction of a feed, and then its error.
func followInBackground(t *testing.T, s storage.Storage, after storage.TID) <-chan error {
	results := make(chan error, 10)
	go func() {
		for _, err := range storage.Follow(t.Context(), s, after) {
			results <- err
		}
	}()
	return results
}

// checkWaking runs in a synctest bubble, so a feed that is not woken shows as elapsed time.
func checkWaking(t *testing.T, s storage.Storage) {
	polled := &polledStorage{Forwarder: storage.Forwarder{Inner: s}}
	feed := followInBackground(t, polled, storagetest.Commit(t, s, objects{1: "before"}))
	time.Sleep(time.Minute + time.Second) // simulated
	if n := polled.polls.Load(); n != 13 {
		t.Errorf("the feed has polled %d times in a quiet minute", n)
	}
	for range 3 {
		synctest.Wait()
		storagetest.Commit(t, s, objects{1: "after"})
		committed := time.Now()
		if err := <-feed; err != nil || time.Since(committed) != batchDelay {
			t.Errorf("the feed returned %v after %v", err, time.Since(committed))
		}
	}
	synctest.Wait()
	testutil.Must(t, s.Close())
	closed := time.Now()
	if err := <-feed; !errors.Is(err, storage.ErrClosed) || time.Since(closed) != batchDelay {
		t.Errorf("the feed ended with %v, %v after Close", err, time.Since(closed))
	}
}

func TestFeedOfAFileWakesAtTheCommit(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) { checkWaking(t, file(t).user) })
}

func TestFeedOfAClientWakesAtTheCommit(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) { checkWaking(t, clientInBubble(t, new(atomic.Int64))) })
}

func TestFeedTakesTheCommitsOfABusyWriterInBatches(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const commits, pause = 100, 100 * time.Microsecond
		s := file(t).user
		polled := &polledStorage{Forwarder: storage.Forwarder{Inner: s}}
		feed := followInBackground(t, polled, 0)
		go func() {
			for range commits {
				time.Sleep(pause) // simulated
				storagetest.Commit(t, s, objects{1: "data"})
			}
		}()
		start := time.Now()
		for range commits {
			testutil.Must(t, <-feed)
		}
		if n, took := polled.polls.Load(), time.Since(start); n > 12 || took > commits*pause+batchDelay {
			t.Errorf("the feed has polled %d times in %v", n, took)
		}
		synctest.Wait()
	})
}

func TestFeedNoticesATruncationAtOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		db := file(t)
		kept := storagetest.Commit(t, db.user, objects{1: "kept"})
		feed := followInBackground(t, db.user, storagetest.Commit(t, db.user, objects{1: "lost"}))
		synctest.Wait()
		db.restore(kept)
		restored := time.Now()
		if err := <-feed; !isRolledBack(err) || time.Since(restored) != batchDelay {
			t.Errorf("the feed ended with %v after %v", err, time.Since(restored))
		}
	})
}

func TestFeedPollsWhereNoCommitWakesIt(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "Data.fs")
		owner := openFile(t, path, false)
		first := storagetest.Commit(t, owner, objects{1: "first"})
		delayed := &polledStorage{Forwarder: storage.Forwarder{Inner: owner}}
		delayed.limit.Store(uint64(first))
		ofReader, ofWrapper := followInBackground(t, openFile(t, path, true), first), followInBackground(t, delayed, first)
		wantSoon := func(name string, feed <-chan error) {
			start := time.Now()
			if err := <-feed; err != nil || time.Since(start) > 100*time.Millisecond {
				t.Errorf("the feed of %s returned %v after %v", name, err, time.Since(start))
			}
		}
		time.Sleep(time.Second) // simulated
		storagetest.Commit(t, owner, objects{1: "second"})
		wantSoon("a read-only file", ofReader)
		time.Sleep(time.Second) // simulated
		delayed.limit.Store(0)
		wantSoon("a wrapper that delays commits", ofWrapper)
	})
}
