//go:build interop

package filestorage_test

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/seeded"
	"github.com/zeoraid/raidstorage/storage"
)

// Random histories: cycles, undone and deleted objects, weak references and ones to
// other databases, objects that are linked again, packs before the pack. What we
// make of them is what Python makes of them, byte for byte; where Python would lose
// an object that a later record refers to, what it makes with that mended.
func TestPackMakesTheFileThatPythonMakes(t *testing.T) {
	t.Parallel()
	const histories = 60
	first := seeded.Seed(t)
	dir := t.TempDir()
	var tally packTally
	// The second one once went wrong: an undone creation of the root, repeated later.
	for _, r := range []struct{ first, n uint64 }{{first, histories}, {979583045, 1}} {
		cmd := exec.CommandContext(t.Context(), python(t), filepath.Join("testdata", "pack.py"), dir,
			fmt.Sprint(r.first), fmt.Sprint(r.n))
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("python: %v\n%s", err, out)
		}
		for seed := r.first; seed < r.first+r.n; seed++ {
			packAsPython(t, filepath.Join(dir, fmt.Sprint(seed)), &tally)
		}
	}
	t.Logf("%+v", tally)
	if tally.plain < histories/4 || tally.changed < histories/4 || tally.mended == 0 {
		t.Errorf("the histories do not show much: %+v", tally)
	}
}

// packTally counts the packs that were compared.
type packTally struct {
	plain   int // equal to what Python makes
	mended  int // equal to what Python makes with its loss of objects mended
	failed  int // Python fails; compared with the log before the pack only
	changed int // the pack changed the file
}

// packAsPython packs the database in dir by its plan and compares each step.
func packAsPython(t *testing.T, dir string, tally *packTally) {
	t.Helper()
	path := filepath.Join(dir, "Data.fs")
	order := strings.Split(strings.TrimSpace(string(read(t, filepath.Join(dir, "plan")))), "\n")
	asPlain := true // whether Python's own packs have made the same file so far
	for i, line := range order {
		published, gc, _ := strings.Cut(line, " ")
		through, err := storage.ParseTID(published)
		if err != nil {
			t.Fatal(err)
		}
		opts := storage.PackOptions{Through: through, GC: gc == "1"}
		before := read(t, path)
		s := openFor(t, path, filestorage.Options{Durability: filestorage.NoSync})
		log := readLog(t, s)
		if err := s.Pack(t.Context(), opts); err != nil {
			if _, err := os.Stat(filepath.Join(dir, fmt.Sprintf("%d.keep.fs", i+1))); err == nil {
				t.Errorf("%s: pack %d (%+v): %v", dir, i+1, opts, err)
			}
			wantErr[*storage.InvalidError](t, err) // there was no root
			return
		}
		checkPacked(t, fmt.Sprintf("%s: pack %d (%+v)", dir, i+1, opts), log, readLog(t, s), opts)
		live := mustDump(t, s)
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
		again := openFor(t, path, filestorage.Options{Durability: filestorage.NoSync})
		if mustDump(t, again) != live {
			t.Errorf("%s: pack %d (%+v): before closing there was something else than afterwards", dir, i+1, opts)
		}
		if err := again.Close(); err != nil {
			t.Fatal(err)
		}
		got := read(t, path)
		if !bytes.Equal(before, got) {
			tally.changed++
		}
		plain, err1 := os.ReadFile(filepath.Join(dir, fmt.Sprintf("%d.plain.fs", i+1)))
		keep, err2 := os.ReadFile(filepath.Join(dir, fmt.Sprintf("%d.keep.fs", i+1)))
		switch {
		case err1 == nil && bytes.Equal(plain, got):
			tally.plain++
		case err2 == nil && bytes.Equal(keep, got):
			tally.mended++
			asPlain = false
		case (err1 != nil || !asPlain) && err2 != nil:
			tally.failed++
			return // later steps of Python are missing too
		default:
			t.Errorf("%s: pack %d (%+v) makes %d bytes of %d, Python %d and %d", dir, i+1, opts, len(got), len(before), len(plain), len(keep))
			return
		}
	}
}
