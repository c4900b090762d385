//go:build interop && linux

package logfile

import (
	"errors"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/disktest"
)

func TestBadSectorsInTheLastBlockCostNoReservedSpace(t *testing.T) {
	const size, reserved = BlockSize + 1000, 4 << 20
	disk := disktest.NewSlow(t, 64<<20)
	f := openZeros(t, disk.Dir, size)
	if err := f.Allocate(size, reserved); err != nil {
		t.Fatal(err)
	}
	disk.BreakSectorBelow(f.log.path, size-1, false)
	if err := f.rewriteBlock(make([]byte, 999), BlockSize); !errors.Is(err, syscall.EIO) {
		t.Errorf("a block with an unknown byte was overwritten: %v", err)
	}
	err := f.rewriteBlock(make([]byte, 1000), BlockSize)
	if info, _ := f.Stat(); err != nil || info.Size() != size || info.Sys().(*syscall.Stat_t).Blocks*512 < reserved {
		t.Errorf("got %v, and %+v", err, info.Sys())
	}
}
