package filestorage_test

import (
	"errors"
	"os"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// leaveDescriptors lowers the limit of the whole process, and uses up all but free descriptors, so the test must not be parallel.
func leaveDescriptors(t *testing.T, limit uint64, free int) {
	var before syscall.Rlimit
	testutil.Must(t, syscall.Getrlimit(syscall.RLIMIT_NOFILE, &before))
	testutil.Must(t, syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Cur: limit, Max: before.Max}))
	t.Cleanup(func() { testutil.Must(t, syscall.Setrlimit(syscall.RLIMIT_NOFILE, &before)) })
	var files []*os.File
	for {
		f, err := os.Open(os.DevNull)
		if errors.Is(err, syscall.EMFILE) {
			break
		}
		testutil.Must(t, err)
		t.Cleanup(func() { _ = f.Close() }) // it may be closed already
		files = append(files, f)
	}
	for _, f := range files[:free] {
		testutil.Must(t, f.Close())
	}
}

// With a limit of 256, a server's clients can leave 32 descriptors, which the concurrent commits of all backends share.
func TestImportCommitsNearALowLimitOfOpenFiles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leaveDescriptors(t, 256, 64)
		s, _ := openWithSlowSyncs(t)
		leaveDescriptors(t, 256, 6)
		testutil.Must(t, commitTaken(t.Context(), s, newBlobs(2, 100)))
	})
}
