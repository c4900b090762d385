//go:build interop && linux

package rescue

import (
	"fmt"
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/disktest"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

func TestDeletedFilesAreSavedFromAFullDisk(t *testing.T) {
	for _, kind := range []string{"tmpfs", "ext4"} {
		t.Run(kind, func(t *testing.T) {
			disk, spare := disktest.New(t, kind, 96<<20), filepath.Join(t.TempDir(), "Data.fs")
			var g Group
			var starts []func(func(error))
			want := make(map[string][]byte)
			for i, size := range []int{100, 8<<20 + 5, chunkBytes, 2*chunkBytes + 5, 5000} {
				path := filepath.Join(disk.Dir, fmt.Sprint(i), "Data.fs")
				saved, elsewhere := path, ""
				if size == 5000 {
					saved, elsewhere = spare, spare
				}
				data, start := deleted(t, &g, path, elsewhere, size)
				want[saved+".tr0"], starts = data, append(starts, start)
			}
			disk.Fill()
			for _, start := range starts {
				start(nil)
			}
			testutil.Must(t, g.Wait())
			for path, data := range want {
				wantFile(t, path, data)
			}
		})
	}
}
