//go:build long

package filestorage_test

import (
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/mirror/logcopy"
	"github.com/zeoraid/raidstorage/internal/mirror/txlink"
	"github.com/zeoraid/raidstorage/storage"
)

// The target may have been truncated and filled again while the source was read for the second time.
func TestConfirmationSettlesOnlyTheLogThatWasCopied(t *testing.T) {
	t.Parallel()
	b := newByteSource(t, filestorage.Sync, 10, 20, 30)
	copied, err := logcopy.ByteCopierOf(b.s).Prefix(t.Context())
	b.must(err)
	for _, isCopy := range []bool{true, false} {
		target := newByteSource(t, filestorage.Sync, 10, 20, 30).s // as long, but with other tids
		if isCopy {
			target = b.open(t.TempDir(), filestorage.Sync, nil)
			b.must(b.copyTo(target))
		}
		keeper := txlink.SumKeeperOf[storage.Storage](target)
		var done txlink.Adopted
		for _, step := range []txlink.CopyStep{txlink.MarkTarget, txlink.SettleTarget} {
			check := txlink.CopyCheck{Step: step, End: copied.End, Last: uint64(copied.Last), Digest: copied.Digest}
			done, err = keeper.Adopt(t.Context(), txlink.Adoption{Copy: &check})
			b.must(err)
		}
		if c, err := keeper.Coverage(t.Context()); err != nil || done.Equal != isCopy || c.Uncompared == isCopy {
			t.Errorf("is the copy: %t, settled: %t, uncompared: %t, %v", isCopy, done.Equal, c.Uncompared, err)
		}
	}
}
