package presence

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
)

func TestOnlyAnotherStorageCountsAsAnotherWriter(t *testing.T) {
	t.Parallel()
	const released = "" // version 0.8 locks the whole file
	for _, c := range []struct {
		writers         []string
		mayBeOpen, want bool
	}{
		{nil, false, false},
		{[]string{"own"}, true, false},
		{[]string{"link"}, true, false},
		{[]string{released}, true, false},
		{[]string{released}, false, true},
		{[]string{"own"}, false, false}, // its server has lost the state directory
		{[]string{"own", "a"}, true, true},
		{[]string{"b", "own"}, true, true},
	} {
		dir := t.TempDir()
		own := filepath.Join(dir, "own")
		for _, err := range []error{os.WriteFile(filepath.Join(dir, blobdir.IDFile), nil, 0o600), os.WriteFile(own, nil, 0o600), os.Symlink(own, dir+"/link")} {
			if err != nil {
				t.Fatal(err)
			}
		}
		for _, name := range c.writers {
			l := open(dir)
			if name == released {
				l.share(span{})
			} else {
				l.Withdraw()
				l = Announce(dir, filepath.Join(dir, name))
			}
			t.Cleanup(l.Withdraw)
		}
		if got := HasOtherWriter(dir, own, c.mayBeOpen); got != c.want {
			t.Errorf("%+v: got %v", c, got)
		}
		if got := HasWriter(dir); got != (c.writers != nil) {
			t.Errorf("%+v: has a writer: %v", c, got)
		}
	}
}

func TestWritersAreSeenOnBothSidesOfTheOwnByte(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, blobdir.IDFile), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for _, pair := range [][2]string{{"/a/Data.fs", "/b/Data.fs"}, {"/b/Data.fs", "/a/Data.fs"}} {
		other := Announce(dir, pair[0])
		if !HasOtherWriter(dir, pair[1], true) {
			t.Errorf("the writer of %s misses that of %s", pair[1], pair[0])
		}
		other.Withdraw()
	}
}
