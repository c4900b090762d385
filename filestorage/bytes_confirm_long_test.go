//go:build long

package filestorage_test

import (
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/internal/replica/sumkeeper"
)

// The target may have been truncated and filled again while the source was read for the second time.
func TestConfirmationSettlesOnlyTheLogThatWasCopied(t *testing.T) {
	t.Parallel()
	b := newByteSource(t, filestorage.Sync, 10, 20, 30)
	copied, err := native.Of(b.s).Bytes.Prefix(t.Context())
	b.must(err)
	for _, isCopy := range []bool{true, false} {
		target := newByteSource(t, filestorage.Sync, 10, 20, 30).s // as long, but with other tids
		if isCopy {
			target = b.open(t.TempDir(), filestorage.Sync, nil)
			b.must(b.copyTo(target))
		}
		keeper := native.Of(target).Sums
		b.must(keeper.MarkTarget(t.Context()))
		settled, err := keeper.SettleTarget(t.Context(), sumkeeper.Copy(copied))
		b.must(err)
		if c, err := keeper.Coverage(t.Context()); err != nil || settled != isCopy || c.UncomparedImport == isCopy {
			t.Errorf("is the copy: %t, settled: %t, uncompared: %t, %v", isCopy, settled, c.UncomparedImport, err)
		}
	}
}
