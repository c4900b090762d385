//go:build long

package filestorage_test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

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
