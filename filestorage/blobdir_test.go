package filestorage_test

import (
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
)

// A pack removes the empty directory of a staged blob, and another transaction creates it again. A
// power failure would lose the blob if the vote did not wait for that directory to be durable.
func TestVoteWaitsForADirectoryThatAnotherTransactionCreates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _ := tempBlobs(t, filestorage.Options{})
		folder, err := s.BlobFolder(1)
		if err != nil {
			t.Fatal(err)
		}
		var slow, voted atomic.Bool
		synced := make(chan struct{})
		filestorage.SetBlobSync(s, func(f *os.File) error {
			if slow.Load() && f.Name() == filepath.Dir(folder) {
				<-synced
			}
			return nil
		})
		stage := func() storage.Txn {
			txn, err := s.Begin(t.Context(), storage.Meta{})
			if err == nil {
				err = storage.StoreBlob(t.Context(), txn, 1, 0, []byte(blobRecord), strings.NewReader("blob"))
			}
			if err != nil {
				t.Error(err)
			}
			return txn
		}
		txn := stage()
		remove(t, folder)
		slow.Store(true)
		var wg sync.WaitGroup
		wg.Go(func() { stage() })
		synctest.Wait()
		wg.Go(func() {
			if _, err := txn.Vote(t.Context()); err != nil {
				t.Error(err)
			}
			voted.Store(true)
		})
		synctest.Wait()
		if voted.Load() {
			t.Error("the vote returned before the blob's directory was durable")
		}
		close(synced)
		wg.Wait()
	})
}
