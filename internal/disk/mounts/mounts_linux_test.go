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
	for name, target := range map[string]string{"relative": "disk/../link", "loop": "loop"} {
		if err := os.Symlink(target, filepath.Join(dir, name)); err != nil {
			t.Fatal(err)
		}
	}
	// Like a share, /proc has no device, so the links in it must not be read.
	if got := Missing([]string{"/proc/self/root" + disk, dir + "/loop", dir + "/relative/"}, []string{disk}); got != dir+"/relative/" {
		t.Errorf("the missing mount is %q, want the relative link", got)
	}
	if got := Of("/proc/no/such/directory"); got != "/proc" {
		t.Errorf("the mount point is %q, want /proc", got)
	}
}
