package osfile

import "testing"

func TestSyncFSIsAvoidedIfItHidesErrorsOrWaitsForOthers(t *testing.T) {
	t.Parallel()
	const meminfo = "MemTotal: 8 kB\nDirty:      3 kB\nWriteback:  1 kB\nWritebackTmp: 9 kB\n"
	for _, c := range []struct {
		release, meminfo string
		maxDirty         int64
		want             bool
	}{
		{"5.8.0-1-amd64", meminfo, 4096, true},
		{"6.1.0", meminfo, 4096, true},
		{"6.1.0", meminfo, 4095, false},
		{"6.1.0", "MemTotal: 8 kB\n", 4096, false},
		{"5.7.19", meminfo, 4096, false},
		{"4.18.0-553.el8", meminfo, 4096, false},
		{"", meminfo, 4096, false},
	} {
		if got := allowsSyncFS(c.release, c.meminfo, c.maxDirty); got != c.want {
			t.Errorf("%+v: got %v", c, got)
		}
	}
}
