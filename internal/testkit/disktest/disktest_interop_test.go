//go:build interop && linux

package disktest_test

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/disktest"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// A test that is killed leaves its failed disk mounted until the machine restarts.
func TestBtrfsIsCreatedBesideAFailedDisk(t *testing.T) {
	failed := disktest.NewSlow(t, 16<<20)
	failed.Fail()
	testutil.Eventually(t, time.Minute, 10*time.Millisecond, "the disk to fail", func() bool {
		f, err := os.Create(filepath.Join(failed.Dir, "file"))
		if err != nil {
			return true
		}
		defer f.Close()
		return f.Sync() != nil
	})

	disk := disktest.New(t, "btrfs", 120<<20)
	if err := os.WriteFile(filepath.Join(disk.Dir, "file"), []byte("data"), 0o600); err != nil {
		t.Errorf("the new disk is not writable: %v", err)
	}
}
