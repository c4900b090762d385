package osfile

import (
	"os"
	"path/filepath"
	"testing"
)

// An idle server reads five files of each mirror in this way every two seconds. Each further opening allocates.
func TestReadUncachedOpensItsFileOnce(t *testing.T) {
	path := filepath.Join(t.TempDir(), "Data.fs")
	if err := os.WriteFile(path, []byte("FS30"), 0o600); err != nil {
		t.Fatal(err)
	}
	allocs := testing.AllocsPerRun(10, func() {
		if b, err := ReadUncached(path, 4); string(b) != "FS30" {
			t.Fatalf("got %q, %v", b, err)
		}
	})
	if allocs > 10 {
		t.Errorf("a read allocates %v times", allocs)
	}
}
