//go:build long && linux && (amd64 || arm64)

package filestorage_test

import (
	"math"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// The system calls are most of what an upload costs a server with a mirror of two files. The cheapest of several images
// counts, because a storage also works in the background. The bounds are lower than one more call for each blob.
func TestImageTakesFewSystemCalls(t *testing.T) {
	t.Parallel()
	const backends, blobs = 2, imageBlobs
	stats := 10 * blobs
	if os.Geteuid() == 0 { // root looks up the owner for each file and directory
		stats += 2 * backends * blobs
	}
	marks := traceWorkload(t, testutil.MemoryDir(t), "served", 0)[1:] // the first image creates files and directories
	fewest := func(call uint64) int {
		n := math.MaxInt
		for _, mark := range marks {
			n = min(n, mark.Calls[call])
		}
		return n
	}
	if got, want := fewest(unix.SYS_FSYNC), backends*(1+2*blobs); got != want {
		t.Errorf("an image takes %d fsyncs, want %d: of the parent directory, the contents and the names", got, want)
	}
	for name, call := range map[string]struct {
		number uint64
		most   int
	}{
		"fdatasync": {unix.SYS_FDATASYNC, backends},
		"openat":    {unix.SYS_OPENAT, backends + 5*blobs},
		"stat":      {unix.SYS_NEWFSTATAT, stats},
		"linkat":    {unix.SYS_LINKAT, backends*blobs + 1},
		"renameat":  {unix.SYS_RENAMEAT, 0},
		"unlinkat":  {unix.SYS_UNLINKAT, backends*blobs + 2},
		"pread64":   {unix.SYS_PREAD64, 4*backends + 3*blobs},
		"epoll_ctl": {unix.SYS_EPOLL_CTL, 0},
	} {
		if got := fewest(call.number); got > call.most {
			t.Errorf("an image takes %d calls of %s, want at most %d", got, name, call.most)
		}
	}
}
