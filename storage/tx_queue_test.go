package storage_test

import (
	"context"
	"errors"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
)

// addOne increments the counter, and calls meanwhile between reading and writing it.
func addOne(ctx context.Context, s storage.Storage, meanwhile func(run int)) error {
	runs := 0
	_, err := storage.Transact(ctx, s, storage.Meta{}, func(tx *storage.Tx) error {
		n, _ := strconv.Atoi(get(tx, counter))
		runs++
		meanwhile(runs)
		return tx.Put(counter, []byte(strconv.Itoa(n+1)))
	})
	return err
}

func TestNoWriterOfOneObjectStarves(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const writers, each = 16, 20
		s := storage.Forwarder{Inner: memstorage.New("mem")}
		var all sync.WaitGroup
		for i := range writers {
			work := time.Millisecond
			if i == 0 {
				work = 200 * time.Millisecond // longer than the shortest lease
			}
			all.Go(func() {
				for range each {
					last := 0
					err := addOne(t.Context(), s, func(run int) { last = run; time.Sleep(work) })
					if err != nil || last > 4 {
						t.Errorf("writer %d returned %v after %d runs", i, err, last)
					}
				}
			})
		}
		all.Wait()
		wantCount(t, s, writers*each)
	})
}

// atHead runs a transaction that conflicts once, and calls fn when it is the head of the counter's queue.
func atHead(t *testing.T, s storage.Storage, fn func()) error {
	return addOne(t.Context(), s, func(run int) {
		switch run {
		case 1:
			testutil.Must(t, addOne(t.Context(), s, func(int) {}))
		case 2:
			fn()
		}
	})
}

func TestTransactionAtTheHeadOfAQueueCanNestAnother(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := memstorage.New("mem")
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		testutil.Must(t, atHead(t, s, func() { testutil.Must(t, addOne(ctx, s, func(int) {})) }))
		wantCount(t, s, 3)
	})
}

func TestQueuedTransactionObeysItsContext(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := memstorage.New("mem")
		testutil.Must(t, atHead(t, s, func() {
			ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
			defer cancel()
			if err := addOne(ctx, s, func(int) {}); !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("Transact returned %v", err)
			}
		}))
		start := time.Now()
		if testutil.Must(t, addOne(t.Context(), s, func(int) {})); time.Since(start) != 0 {
			t.Error("a later transaction has waited behind the canceled one")
		}
		wantCount(t, s, 3)
	})
}
