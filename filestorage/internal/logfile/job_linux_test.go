package logfile

import (
	"errors"
	"io"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/disk/turns"
)

// Otherwise each pass of a pack reads the disk again. A verification must do that.
func TestPacedJobCachesOnlyWhatItReads(t *testing.T) {
	const size = 4 * chunkSize
	f := openZeros(t, t.TempDir(), size)
	f.Turns = (&turns.Disks{Latency: time.Millisecond}).Of(f.Stat())
	if err := errors.Join(f.disk.Sync(), unix.Fadvise(int(f.disk.Fd()), 0, 0, unix.FADV_DONTNEED)); err != nil {
		t.Fatal(err)
	}
	isCold := f.cache.Lacks(0, chunkSize) // not on every file system and kernel
	job := loadhint.Background(t.Context())
	readFirstChunk := func(r io.ReaderAt) {
		f.Turns.NoteClient()
		if _, err := r.ReadAt(make([]byte, chunkSize), 0); err != nil {
			t.Fatal(err)
		}
	}

	readFirstChunk(f.NewPass().Scanner(job))
	if isCold && f.bypasses() && !f.cache.Lacks(0, chunkSize) {
		t.Error("a verification has read through the page cache")
	}
	readFirstChunk(f.NewPass().JobScanner(job))
	if f.cache.Lacks(0, chunkSize) {
		t.Error("the page cache lacks what a job has read")
	}
	if isCold && !f.cache.Lacks(chunkSize, BlockSize) {
		t.Error("the kernel has read ahead of the job")
	}
}
