package tempdir

import (
	"os"
	"path/filepath"
	"testing"
)

func TestProbe(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	full := "the disk of " + dir + " is full"
	for name, test := range map[string]struct {
		free, size    uint64
		wasFull, fail bool
		want          string
	}{
		"enough space":           {free: minFree, size: ampleFree},
		"nearly full":            {free: minFree - 1, size: ampleFree, want: full},
		"barely freed":           {free: minFree, size: ampleFree, wasFull: true, want: full},
		"freed":                  {free: 2 * minFree, size: ampleFree, wasFull: true},
		"a small, empty disk":    {free: minFree / 2, size: minFree / 2},
		"the write itself fails": {free: ampleFree, size: ampleFree, fail: true, want: "write in " + dir + ": file already closed"},
	} {
		got := ""
		if err := new(Disks).probe([]string{dir}, test.wasFull, func(dir, pattern string) (tempFile, error) {
			m, err := createIn(dir, pattern)
			if m.free, m.size = test.free, test.size; test.fail {
				m.file.Close()
			}
			return m, err
		}); err != nil {
			got = err.Error()
		}
		if got != test.want {
			t.Errorf("%s: got %q, want %q", name, got, test.want)
		}
	}
	if err := new(Disks).Probe([]string{filepath.Join(dir, "not", "there"), dir}, false); err != nil {
		t.Errorf("the second directory is usable: %v", err)
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
		t.Errorf("left behind: %v, %v", left, err)
	}
}
