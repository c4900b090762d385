package zeoserver_test

import (
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// A client with a persistent cache was stopped before a restore, and returns after a pack.
func TestPackDoesNotRevalidateACacheOfDiscardedTransactions(t *testing.T) {
	t.Parallel()
	s := memstorage.New("restored")
	c := serve(t, serving(s)).connect(t)
	first := c.commit(write{0, 0, storagetest.Pickled("restored")})
	discarded := first + 1
	last := c.commit(write{0, first, storagetest.Pickled("later")})
	if err := s.Pack(t.Context(), storage.PackOptions{Through: last}); err != nil {
		t.Fatal(err)
	}
	cfg := serving(s)
	cfg.InvalidationAge = time.Hour // neither the queue nor the log must answer
	if got := serve(t, cfg).connect(t).must("getInvalidations", tid(discarded)); got.Kind() != zeowire.None().Kind() {
		t.Errorf("the client keeps its cache, except for %v", got)
	}
}
