package mounts

import (
	"os"
	"path/filepath"
	"testing"
)

func TestUnmountedDiskIsFoundThroughLinks(t *testing.T) {
	dir := t.TempDir()
	disk, link := filepath.Join(dir, "disk"), filepath.Join(dir, "link")
	if err := os.Mkdir(disk, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink(disk, link); err != nil {
		t.Fatal(err)
	}
	points := []string{"/", "none", "/proc", disk}
	for path, want := range map[string]string{disk: disk, link + "/not/yet": disk, disk + "2": "", "/proc/sys": ""} {
		if got := Missing(points, []string{path}); got != want {
			t.Errorf("%s: the missing mount is %q, want %q", path, got, want)
		}
	}
	if got := Of("/proc/no/such/directory"); got != "/proc" {
		t.Errorf("the mount point is %q, want /proc", got)
	}
}
