package main

import (
	"runtime"
	"runtime/debug"
	"testing"

	"github.com/zeoraid/raidstorage/internal/text/release"
)

func TestVersion(t *testing.T) {
	t.Parallel()
	where := runtime.Version() + ", " + runtime.GOOS + "/" + runtime.GOARCH + ")"
	const commit = "d24385170000111122223333444455556666777788"
	settings := []debug.BuildSetting{{Key: "vcs.revision", Value: commit}}
	for _, c := range []struct {
		version  string
		settings []debug.BuildSetting
		want     string
	}{
		{"v1.2.3", nil, "zeoraid 1.2.3 ("}, // go install ...@v1.2.3
		{"v1.2.3", settings, "zeoraid 1.2.3 (commit " + commit + ", "},
		{"v0.0.0-20261223185857-d24385170000+dirty", settings, "zeoraid " + release.Next + "-dev (commit d24385170000, modified, "},
		{"v0.0.0-20261223185857-d24385170000", nil, "zeoraid " + release.Next + "-dev (commit d24385170000, "}, // go install ...@COMMIT
		{"(devel)", nil, "zeoraid " + release.Next + "-dev ("},
		{"", nil, "zeoraid " + release.Next + "-dev ("},
	} {
		if got := versionLine(&debug.BuildInfo{Main: debug.Module{Version: c.version}, Settings: c.settings}); got != c.want+where {
			t.Errorf("%s: %q, want %q", c.version, got, c.want+where)
		}
	}
	status, out, err := runCommand(t, "version")
	same, again, _ := runCommand(t, "--version")
	if status != 0 || out == "" || err != "" || same != status || again != out {
		t.Errorf("version: status %d, %q, %q; --version: status %d, %q", status, out, err, same, again)
	}
}
