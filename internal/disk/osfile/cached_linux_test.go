package osfile

import "testing"

func TestReadsCheckTheCacheOnKernelsWhereNowaitCanBlock(t *testing.T) {
	for release, want := range map[string]bool{"5.15.0-91-generic": false, "6.11.9": false, "6.12.43+deb13-amd64": true, "7.0.1": true, "": true} {
		if got := nowaitStartsReads(release); got != want {
			t.Errorf("release %q: got %t, want %t", release, got, want)
		}
	}
}
