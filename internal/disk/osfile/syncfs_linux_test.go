package osfile

import (
	"math"
	"testing"
)

func TestSyncFSIsAvoidedIfItHidesErrors(t *testing.T) {
	t.Parallel()
	for release, want := range map[string]bool{"5.8.0-1-amd64": true, "6.1.0": true, "5.7.19": false, "4.18.0-553.el8": false, "": false} {
		if got := syncFSReportsErrors(release); got != want {
			t.Errorf("Linux %q: got %v", release, got)
		}
	}
}

func TestUnwrittenBytesIncludeWriteback(t *testing.T) {
	t.Parallel()
	for meminfo, want := range map[string]int64{"MemTotal: 8 kB\nDirty:      3 kB\nWriteback:  1 kB\nWritebackTmp: 9 kB\n": 4096, "": math.MaxInt64} {
		if got := unwrittenBytes(meminfo); got != want {
			t.Errorf("%q: got %d, want %d", meminfo, got, want)
		}
	}
}
