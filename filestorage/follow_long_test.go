//go:build long

package filestorage_test

import (
	"context"
	"path/filepath"
	"sync"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
)

// Readers, an iterator and the writer all run while the storage follows.
func TestFollowWhileOthersReadAndWrite(t *testing.T) {
	t.Parallel()
	w := openFor(t, filepath.Join(t.TempDir(), "Data.fs"), filestorage.Options{})
	r := openFor(t, w.Name(), filestorage.Options{ReadOnly: true})
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	for committer := range 3 {
		wg.Go(func() {
			for range 30 {
				put(t, w, storage.OID(committer), "some data")
			}
		})
	}
	var readers sync.WaitGroup
	readers.Go(func() {
		for ctx.Err() == nil {
			if err := r.Follow(context.Background()); err != nil {
				t.Error(err)
				return
			}
		}
	})
	readers.Go(func() {
		for ctx.Err() == nil {
			last, err := r.LastTID(context.Background())
			if err != nil {
				t.Error(err)
				return
			}
			n := storage.TID(0)
			for txn, err := range r.Iterate(context.Background(), 0, storage.MaxTID) {
				if err != nil {
					t.Error(err)
					return
				}
				n = txn.TID
			}
			if n < last {
				t.Errorf("iterated to %v, the last was %v", n, last)
			}
		}
	})
	wg.Wait()
	cancel()
	readers.Wait()
	follow(t, r)
	wantSame(t, r, w)
}
