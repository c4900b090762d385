//go:build long

package filestorage_test

import (
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

func TestPowerFailureWhileACopyIsFinishedLeavesAnIntactPrefix(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(seeded.Seed(t), 0))
	for _, status := range []storage.TxnStatus{storage.StatusPacked, storage.StatusNormal} {
		sizes := make([]int, 40)
		for i := range sizes {
			sizes[i] = 1 + random.IntN(1500)
		}
		sizes[random.IntN(len(sizes))] = 40_000
		d := &powerDisk{random: random}
		s, path, tids := unflushedCopy(t, status, sizes, func(file filestorage.File) filestorage.File {
			d.File = file
			return d
		})
		crashed := filepath.Join(testutil.MemoryDir(t), "Data.fs")
		d.images, d.check = 10, func(image []byte, _ map[storage.TID]bool) {
			write(t, crashed, image)
			if got, err := intactTIDs(crashed); err != nil || !slices.Equal(got, tids[:len(got)]) {
				t.Errorf("status %q: the image has %v: %v", byte(status), got, err)
			}
			_ = os.Remove(crashed + ".index") // it may not exist
		}
		flushAndWant(t, s, path, tids)
		d.images = 0
	}
}
