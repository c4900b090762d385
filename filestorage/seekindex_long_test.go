//go:build long

package filestorage_test

import (
	"math/rand/v2"
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
)

// After a truncation and further commits, transactions are at different positions.
func TestTransactionsAreFoundAfterATruncation(t *testing.T) {
	t.Parallel()
	s := openFor(t, filepath.Join(t.TempDir(), "Data.fs"), filestorage.Options{Durability: filestorage.NoSync})
	random := rand.New(rand.NewPCG(1, 2))
	next, tids := markedBase, []storage.TID(nil)
	for range 6 {
		for range 60 {
			next += 1 + storage.TID(random.IntN(3))
			restoreSized(t, s, next, 1+random.IntN(30_000))
			tids = append(tids, next)
		}
		for range 50 { // fills the seek index
			n := random.IntN(len(tids))
			if got := firstFrom(t, s, tids[n]); got != tids[n] {
				t.Fatalf("found %v, not %v", got, tids[n])
			}
			if n > 0 {
				if got := firstFrom(t, s, tids[n-1]+1); got != tids[n] {
					t.Fatalf("after %v found %v, not %v", tids[n-1], got, tids[n])
				}
			}
		}
		if got := firstFrom(t, s, next+1); got != 0 {
			t.Fatalf("found %v after the last", got)
		}
		keep := 1 + random.IntN(len(tids)-1)
		if err := s.TruncateAfter(t.Context(), tids[keep-1], next); err != nil {
			t.Fatal(err)
		}
		tids = tids[:keep]
		next = tids[keep-1]
	}
}
