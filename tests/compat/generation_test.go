//go:build long || interop

package compat

import (
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/format/statefile"
	"github.com/zeoraid/raidstorage/internal/state/damage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storagetest"
)

// TestStoredGeneration opens a mirror that a release has forced to continue with foreign files in backend a. They have
// the same log, and another blob. Backend b was disabled, and still has the old one. The archive has a base of each.
// Only the generation shows that b needs the blob, and that the archive needs no further base.
func TestStoredGeneration(t *testing.T) {
	t.Parallel()
	if dir := recording(); dir != "" {
		makeGeneration(t, filepath.Join(dir, "generation"))
	}
	for _, fixture := range released(t, "generation") {
		places := map[string]func(t *testing.T, state string){"in the record": func(*testing.T, string) {}}
		// Up to 0.9.0, a note had a copy of the generation. Either one must be enough.
		if _, err := os.Stat(fixture + "/state/generation.json"); err == nil {
			places["in the record"] = func(t *testing.T, state string) { testutil.Must(t, os.Remove(state+"/generation.json")) }
			places["in the note"] = dropGeneration
		}
		for name, lose := range places {
			t.Run(filepath.Base(filepath.Dir(fixture))+" "+name, func(t *testing.T) {
				dir, want := t.TempDir(), listing(t, fixture+"/contents.txt")
				testutil.Must(t, os.CopyFS(dir, os.DirFS(fixture)))
				lose(t, dir+"/state")
				m := openPair(t, dir)
				testutil.Must(t, m.Recover(t.Context(), "b"))

				a := copyArchive(t, fixture+"/archive")
				a.restore(want)
				storagetest.Commit(t, m, map[raidstorage.OID]string{100: storagetest.Pickled("new")})
				syncArchive(t, newArchiver(t, a.dir, a.opts), m)
				if before, after := bases(t, fixture+"/archive"), bases(t, a.dir); !slices.Equal(before, after) {
					t.Errorf("the bases %v became %v", before, after)
				}
				want = contents(t, m)
				a.restore(want)
				closeStored(t, m)
				same(t, "b alone", contents(t, openFile(t, dir+"/b")), want)
			})
		}
	}
}

// dropGeneration removes the generation from the membership record, as releases up to 0.7.0 do.
func dropGeneration(t *testing.T, state string) {
	var record raidstorage.Membership
	testutil.Must(t, statefile.Read(state+"/membership.json", &record))
	record.Generation = raidstorage.Membership{}.Generation
	writeState(t, state+"/membership.json", record)
}

// bases returns the names of the bases in an archive.
func bases(t *testing.T, dir string) (names []string) {
	t.Helper()
	entries, err := os.ReadDir(dir + "/base")
	testutil.Must(t, err)
	for _, e := range entries {
		names = append(names, e.Name())
	}
	return names
}

// makeGeneration writes the files that TestStoredGeneration describes.
func makeGeneration(t *testing.T, to string) {
	t.Helper()
	dir := t.TempDir()
	_, err := archive.Init(t.Context(), archive.Dir(dir+"/archive"), archive.Options{})
	testutil.Must(t, err)
	m := openPair(t, dir)
	fill(t, m, func() {})
	syncArchive(t, newArchiver(t, dir+"/archive", archive.Options{}), m)
	testutil.Must(t, m.Disable(t.Context(), "b", ""))
	closeStored(t, m)

	removeAll(t, dir+"/a/Data.fs.*")
	removeAll(t, dir+"/a/blobs.old")
	writeFile(t, removeBlob(t, dir+"/a", "a better photo"), []byte("a converted photo"))
	m = openPair(t, dir, "a")
	syncArchive(t, newArchiver(t, dir+"/archive", archive.Options{}), m)
	lines := contents(t, m)
	closeStored(t, m)
	if !strings.Contains(strings.Join(lines, "\n"), "converted") || len(bases(t, dir+"/archive")) != 2 {
		t.Fatalf("the bases are %v, and the mirror has %q", bases(t, dir+"/archive"), lines)
	}
	saveMirrors(t, to, dir)
	writeListing(t, to+"/contents.txt", lines)
}

// removeBlob removes the blob of object 2 that has the given contents from a backend, and returns its path.
func removeBlob(t *testing.T, backend, text string) string {
	t.Helper()
	paths, err := filepath.Glob(backend + "/blobs/" + strings.Repeat("0x00/", 7) + "0x02/*.blob")
	testutil.Must(t, err)
	i := slices.IndexFunc(paths, func(path string) bool { return listing(t, path)[0] == text })
	testutil.Must(t, os.Remove(paths[i]))
	return paths[i]
}

// TestStoredBlobDamage opens a mirror with two blobs that fail the sums of their commits on both backends. An operator
// has accepted one. A release has listed the other as damaged, and has archived it with a mark.
func TestStoredBlobDamage(t *testing.T) {
	t.Parallel()
	if dir := recording(); dir != "" {
		makeBlobDamage(t, filepath.Join(dir, "blob-damage"))
	}
	for _, fixture := range released(t, "blob-damage") {
		t.Run(filepath.Base(filepath.Dir(fixture)), func(t *testing.T) {
			dir, want := t.TempDir(), listing(t, fixture+"/damaged.txt")
			testutil.Must(t, os.CopyFS(dir, os.DirFS(fixture)))
			// The sums raise the warning too, so it does not show that the stored list was understood.
			var note json.RawMessage
			testutil.Must(t, statefile.Read(dir+"/state/"+damage.PlacesNote+".json", &note))
			list := damage.NewList(func() {})
			testutil.Must(t, list.LoadPlaces(note, []string{"a", "b"}))
			if blobs := list.Entries(damage.Blob); len(blobs) != 2 || blobs[0].OID != 2 || blobs[0].TID.String() != want[0] {
				t.Errorf("the list of damage has %+v", blobs)
			}

			m := openPair(t, dir)
			defer closeStored(t, m)
			eventually(t, "the warning", func() bool { return warnsOfDamage(m) })
			same(t, "the damage", damagedTIDs(t, m, raidstorage.VerifyOptions{Blobs: true, KeepAll: true}), want)

			if out, errs := runIn(t, dir, 2, "backup", "verify", "archive", "-full"); !strings.Contains(out+errs, want[0]) {
				t.Errorf("the report of the archive lacks transaction %s:\n%s%s", want[0], out, errs)
			}
			// Only the archived sums can show that the restored blob is damaged.
			runIn(t, dir, 1, "restore", "archive", "restored.fs", "-blob-dir", "restored")
			runIn(t, dir, 2, "fs", "check", "restored.fs", "-blob-dir", "restored")
		})
	}
}

// makeBlobDamage writes the files that TestStoredBlobDamage describes.
func makeBlobDamage(t *testing.T, to string) {
	t.Helper()
	dir := t.TempDir()
	m := openPair(t, dir)
	fill(t, m, func() {})
	replace := func(old, text string) {
		for _, name := range []string{"a", "b"} {
			writeFile(t, removeBlob(t, dir+"/"+name, old), []byte(text))
		}
	}
	replace("a photo", "a PHOTO")
	damagedTIDs(t, m, raidstorage.VerifyOptions{Blobs: true, AcceptDamage: true})
	replace("a better photo", "a bitter photo")
	damaged := damagedTIDs(t, m, raidstorage.VerifyOptions{Blobs: true})
	if len(damaged) != 1 {
		t.Fatalf("the damaged transactions are %v", damaged)
	}
	_, err := archive.Init(t.Context(), archive.Dir(dir+"/archive"), archive.Options{})
	testutil.Must(t, err)
	syncArchive(t, newArchiver(t, dir+"/archive", archive.Options{}), m)
	closeStored(t, m)
	saveMirrors(t, to, dir)
	writeListing(t, to+"/damaged.txt", damaged)
}
