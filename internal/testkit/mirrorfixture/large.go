package mirrorfixture

import (
	"cmp"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/internal/replica/sumkeeper"
	"github.com/zeoraid/raidstorage/storage"
)

// Adopt gives a closed file backend an index and checksums, as a verification does.
func Adopt(t testing.TB, b storage.Backend) {
	t.Helper()
	s, err := b.Open(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	all := sumkeeper.Verification{Through: uint64(storage.MaxTID), Agreed: true, Blobs: true}
	for step := (sumkeeper.Progress{}); !step.Done && err == nil; {
		step, err = native.Of(s).Sums.AdoptVerified(t.Context(), all, step.Cursor)
	}
	if err := errors.Join(err, s.Close()); err != nil {
		t.Fatal(err)
	}
}

// Generate creates dir with the database of a benchmark, and reports whether to measure it. With
// RAIDSTORAGE_PREPARE, it only leaves the database in that directory. A later run with RAIDSTORAGE_PREPARED
// uses it up, and so needs less time alone on the machine.
func Generate(t testing.TB, name, dir string, write func()) (measure bool) {
	t.Helper()
	if from := os.Getenv("RAIDSTORAGE_PREPARED"); from != "" && os.Rename(filepath.Join(from, name), dir) == nil {
		return true
	}
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	write()
	to := os.Getenv("RAIDSTORAGE_PREPARE")
	if to != "" {
		if err := cmp.Or(os.MkdirAll(to, 0o700), os.Rename(dir, filepath.Join(to, name))); err != nil {
			t.Fatal(err)
		}
	}
	return to == ""
}
