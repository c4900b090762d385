package restore

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

func TestOnlyTheLockOfAServerCountsAsRunning(t *testing.T) {
	dir := t.TempDir()
	f, err := os.Create(filepath.Join(dir, "lock"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	for _, failure := range []error{syscall.ENOLCK, syscall.EBADF, syscall.ENOTSUP, syscall.EIO} {
		if isLocked(f.Name(), func(int, int) error { return failure }) {
			t.Errorf("the error %q counts as a running server", failure)
		}
	}
	const anotherPreview, server = syscall.LOCK_SH, syscall.LOCK_EX
	for _, how := range []int{anotherPreview, server} {
		if err := syscall.Flock(int(f.Fd()), how); err != nil {
			t.Fatal(err)
		}
		if got := isLocked(f.Name(), syscall.Flock); got != (how == server) {
			t.Errorf("lock %d: running is %v", how, got)
		}
	}
}
