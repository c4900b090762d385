//go:build long

package filestorage_test

import (
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/replica/logcopy"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

func TestPowerFailureBetweenBatchesLeavesAnIntactPrefix(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(seeded.Seed(t), 0))
	log, tids := logToCopy(random, 60, nil)
	d, crashed := &powerDisk{random: random}, filepath.Join(testutil.MemoryDir(t), "Data.fs")
	s, path := emptyTarget(t, d, &d.File)
	filestorage.SetSettleAfter(s, 8)
	d.images, d.check = 4, func(image []byte, _ map[storage.TID]bool) {
		write(t, crashed, image)
		if got, err := intactTIDs(crashed); err != nil || !slices.Equal(got, tids[:len(got)]) {
			t.Errorf("the image has %v: %v", got, err)
		}
		_ = os.Remove(crashed + ".index") // it may not exist
	}
	w, last := logcopy.NewBatchWriter(s), storage.TID(0)
	for part := range slices.Chunk(log, 7) {
		mustCopy(t, w, part, last)
		last = part[len(part)-1].TID
	}
	flushAndWant(t, s, path, tids)
}
