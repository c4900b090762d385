package main

import (
	"testing"

	"github.com/zeoraid/raidstorage/internal/text/release"
)

func TestVersions(t *testing.T) {
	t.Parallel()
	const next = release.Next
	for _, c := range []struct{ module, archive, debian, python string }{ // in ascending order
		{"v0.0.0-20261223185857-d24385170000", next + "-dev-d24385170000", next + "~dev20261223185857.d24385170000", next + ".dev20261223185857+d24385170000"},
		{"v9.2.3-rc.1", "9.2.3-rc.1", "9.2.3~rc.1", "9.2.3rc1"},
		{"v9.2.3", "9.2.3", "9.2.3", "9.2.3"},
		{"v9.2.4-0.20261223185857-d24385170000", "9.2.4-dev-d24385170000", "9.2.4~dev20261223185857.d24385170000", "9.2.4.dev20261223185857+d24385170000"},
		{"v9.2.4-rc.1.0.20261225185857-d24385170000", "9.2.4-rc.1-dev-d24385170000", "9.2.4~rc.1.dev20261225185857.d24385170000", "9.2.4rc1.post20261225185857+d24385170000"},
	} {
		v := release.Parse(c.module)
		got := [...]string{archiveVersion(v), debianVersion(v), pythonVersion(v)}
		if want := [...]string{c.archive, c.debian, c.python}; got != want {
			t.Errorf("%s: %q, want %q", c.module, got, want)
		}
	}
}
