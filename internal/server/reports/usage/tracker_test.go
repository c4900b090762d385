package usage

import (
	"testing"
	"testing/synctest"

	"github.com/zeoraid/raidstorage/storage"
)

// While the tracker is busy, the reader must not fill the memory with large records.
func TestBatcherBoundsTheBytesInItsQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := batcher{batches: make(chan []entry, maxBatches)}
		large := entry{Record: storage.Record{Data: make([]byte, maxBatches*batchBytes/2)}}
		go func() {
			for b.add(t.Context(), large) == nil {
			}
		}()
		synctest.Wait()
		records := 0
		for range maxBatches {
			records += len(<-b.batches)
		}
		if records != 2 {
			t.Errorf("the queue held %d records of half its size, want 2", records)
		}
	})
}
