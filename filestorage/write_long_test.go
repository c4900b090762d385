//go:build long

package filestorage_test

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
)

func TestLargeTransactionsGoThroughATemporaryFile(t *testing.T) {
	t.Parallel()
	s := temp(t)
	const size = filestorage.SpillAfter/4 + 1
	large := func(i int) []byte { return bytes.Repeat([]byte{byte('a' + i)}, size) }
	commit(t, s, storage.Meta{}, func(txn storage.Txn) error {
		for i := range 8 {
			if err := txn.Store(t.Context(), storage.OID(i), 0, large(i)); err != nil {
				return err
			}
		}
		return nil
	})
	aborted := begin(t, s, storage.Meta{})
	for i := range 8 {
		if err := aborted.Store(t.Context(), storage.OID(100+i), 0, large(i)); err != nil {
			t.Fatal(err)
		}
	}
	for i := range 8 {
		if got := current(t, s, storage.OID(i)); got != string(large(i)) {
			t.Errorf("object %d is wrong: %d bytes", i, len(got))
		}
	}
	for _, err := range s.Iterate(t.Context(), 0, storage.MaxTID) {
		if err != nil {
			t.Fatal(err)
		}
	}
	names, err := os.ReadDir(filepath.Dir(s.Name()))
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range names {
		if !slices.Contains([]string{"Data.fs", "Data.fs.lock", "Data.fs.index", "Data.fs.index.index_tmp", "Data.fs.sums", "Data.fs.sums.tmp"}, name.Name()) {
			t.Errorf("there is %v", name)
		}
	}
}

// Readers and iterators run while transactions are truncated and others are written.
func TestReadsDuringTruncationsAreRight(t *testing.T) {
	t.Parallel()
	s := temp(t)
	first := put(t, s, 1, "stays")
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	for range 2 {
		wg.Go(func() {
			for ctx.Err() == nil {
				rev, err := s.LoadBefore(context.Background(), 1, storage.MaxTID)
				if err != nil || string(rev.Data) != "stays" && !strings.HasPrefix(string(rev.Data), "goes") {
					t.Errorf("object 1 is %q (%v)", rev.Data, err)
					return
				}
				runtime.Gosched() // otherwise the writer waits for preemption after each fsync
			}
		})
		wg.Go(func() {
			for ctx.Err() == nil {
				_, err := dump(context.Background(), s)
				if _, cut := errors.AsType[*storage.TIDOrderError](err); err != nil && !cut {
					t.Error(err)
					return
				}
				runtime.Gosched()
			}
		})
	}
	for i := range sized(50, 15) {
		put(t, s, 1, "goes"+strings.Repeat("!", i*100))
		put(t, s, 2, "x")
		last := put(t, s, 1, "goes, too")
		if err := s.TruncateAfter(t.Context(), first, last); err != nil {
			t.Error(err)
		}
	}
	cancel()
	wg.Wait()
}
