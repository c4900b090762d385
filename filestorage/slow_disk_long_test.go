//go:build long

package filestorage_test

import (
	"context"
	"fmt"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// Without rule N1: a healthy backend with a cold cache is dropped for a call that needs many reads, and
// the same call then drops the next one.
func TestASlowDiskThatMakesProgressIsNotDropped(t *testing.T) {
	t.Parallel()
	for name, call := range map[string]func(*testing.T, *coldSite) error{
		"vote": func(t *testing.T, s *coldSite) error {
			s.store(t, 1, coldObjects, s.first)
			return nil
		},
		"load of an old revision": func(t *testing.T, s *coldSite) error {
			_, err := s.LoadBefore(t.Context(), 0, s.oldest+1)
			return err
		},
		"undo": func(t *testing.T, s *coldSite) error {
			storagetest.Transact(t, s, storage.Meta{}, func(txn storage.Txn) error { return storage.Undo(t.Context(), txn, s.first) })
			return nil
		},
		"undo log without a match": func(t *testing.T, s *coldSite) error {
			s.disk.delay.Store(int64(4 * time.Second)) // it needs fewer reads
			_, err := s.UndoLog(t.Context(), 0, 1, func(storage.TxnInfo) bool { return false })
			return err
		},
		"history": func(t *testing.T, s *coldSite) error {
			_, err := s.History(t.Context(), 0, coldObjects)
			return err
		},
	} {
		for _, remote := range []bool{false, true} {
			if remote && name == "load of an old revision" { // a server reports no progress of loads
				continue
			}
			t.Run(fmt.Sprint(name, ", remote ", remote), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					s := newColdSite(t, remote)
					s.disk.slow.Store(1000)
					start := time.Now()
					if err := call(t, s); err != nil || s.dropped() || time.Since(start) < 40*time.Second {
						t.Errorf("after %v: %v, %+v", time.Since(start), err, s.Status().Backends[0])
					}
				})
			})
		}
	}
}

// The index of 62 million objects takes longer to load than a cluster's open-timeout.
func TestLoadingALargeIndexReportsProgress(t *testing.T) {
	t.Parallel()
	reports := func(objects storage.OID) (n int) {
		path := filepath.Join(t.TempDir(), "Data.fs")
		for _, ctx := range []context.Context{t.Context(), opening.ForMirror(t.Context(), true, func() { n++ })} {
			s, err := filestorage.Open(ctx, path, filestorage.Options{Durability: filestorage.NoSync})
			if err != nil {
				t.Fatal(err)
			}
			if !storage.MustExist(ctx) {
				storagetest.Transact(t, s, storage.Meta{}, func(txn storage.Txn) (err error) {
					for oid := storage.OID(0); oid < objects && err == nil; oid++ {
						err = txn.Store(ctx, oid, 0, []byte("x"))
					}
					return err
				})
				storagetest.Transact(t, s, storage.Meta{}, func(txn storage.Txn) error { return txn.Store(ctx, objects, 0, []byte("x")) })
			}
			if err := s.Close(); err != nil {
				t.Fatal(err)
			}
		}
		return n
	}
	if small, large := reports(1), reports(150_000); large <= small {
		t.Errorf("%d reports for a large index, and %d for a small one", large, small)
	}
}
