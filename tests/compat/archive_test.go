//go:build long || interop

package compat

import (
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storagetest"
)

// archivedID is the Source.ID of the archived database.
const archivedID = "0123456789abcdef0123456789abcdef"

// TestArchive verifies, restores, continues and expires the backup archives of a release. Each has a
// verified base with a pack, an undo and a blob, and then two runs with segments and another blob.
func TestArchive(t *testing.T) {
	t.Parallel()
	if dir := recording(); dir != "" {
		makeArchives(t, filepath.Join(dir, "archive"))
	}
	for _, fixture := range slices.Concat(released(t, "archive/plain"), released(t, "archive/encrypted")) {
		t.Run(sampleName(fixture), func(t *testing.T) {
			t.Parallel()
			a := copyArchive(t, fixture)
			want := listing(t, filepath.Join(filepath.Dir(fixture), "contents.txt"))
			before := a.timeline()
			if before.Bases != 1 || before.Source != archivedID || before.Verified.IsZero() {
				t.Errorf("the release's timeline is %+v", before)
			}
			a.run("backup", "verify", a.dir, "-full")
			source := a.restore(want)
			for _, n := range transactionEnds(want)[4:] { // the first four transactions are packed
				tid, _, _ := strings.Cut(want[n-1], ":")
				a.restore(want[:n], "-at", tid)
			}

			// An archiver continues the timeline, without a new base.
			tid := storagetest.Commit(t, source, map[raidstorage.OID]string{100: storagetest.Pickled("new")})
			syncArchive(t, newArchiver(t, a.dir, a.opts), source)
			after := a.timeline()
			if after.Bases != 1 || !after.Started.Equal(before.Started) || len(after.Ranges) != 1 || after.Ranges[0] != (archive.Range{From: before.Ranges[0].From, Through: tid}) {
				t.Errorf("the timeline %+v became %+v", before, after)
			}
			a.restore(contents(t, source))

			// Expiry keeps the objects that are still needed, however old they are.
			testutil.Must(t, filepath.WalkDir(a.dir, func(path string, _ fs.DirEntry, _ error) error {
				return os.Chtimes(path, time.Time{}, time.Now().AddDate(-1, 0, 0))
			}))
			a.run("backup", "expire", a.dir, "-retention", "1h")
			a.run("backup", "verify", a.dir, "-full")
			a.restore(contents(t, source))
		})
	}
}

// TestArchivedDamageIsReported archives a backend in which a release has left a damage mark. The verification of
// that archive must exit with 2.
func TestArchivedDamageIsReported(t *testing.T) {
	t.Parallel()
	if recording() != "" {
		return // TestStoredDamage may be writing the fixture
	}
	for _, fixture := range released(t, "damage/c") {
		backend, dir := t.TempDir(), t.TempDir()
		testutil.Must(t, os.CopyFS(backend, os.DirFS(fixture)))
		mustRun(t, "backup", "init", dir)
		syncArchive(t, newArchiver(t, dir, archive.Options{}), openFile(t, backend))
		marked := listing(t, fixture+"/../damaged.txt")[0]
		if out, errs := runIn(t, dir, 2, "backup", "verify", dir, "-full"); !strings.Contains(out+errs, marked) {
			t.Errorf("%s: the report lacks transaction %s:\n%s%s", fixture, marked, out, errs)
		}
	}
}

// TestUndecidedTimeline continues an archive in which a release has noticed that the database went back in time.
// The lost commit must stay restorable, and the alert raised, until an operator decides.
func TestUndecidedTimeline(t *testing.T) {
	t.Parallel()
	if dir := recording(); dir != "" {
		makeUndecided(t, filepath.Join(dir, "undecided"))
	}
	for _, fixture := range released(t, "undecided") {
		t.Run(filepath.Base(filepath.Dir(fixture)), func(t *testing.T) {
			a := copyArchive(t, fixture+"/archive")
			source := a.restore(listing(t, fixture+"/current.txt"))

			// A pack would explain the loss, so that only the release's list shows it.
			last := storagetest.Commit(t, source, map[raidstorage.OID]string{0: storagetest.Pickled("new")})
			testutil.Must(t, source.Pack(t.Context(), raidstorage.PackOptions{Through: last}))
			ar := newArchiver(t, a.dir, a.opts)
			syncArchive(t, ar, source)
			status := ar.Status()
			if !slices.ContainsFunc(status.Alerts, func(a archive.Alert) bool { return a.Kind == "went-back" }) {
				t.Fatalf("the status is %+v", status)
			}
			a.restore(listing(t, fixture+"/lost.txt"), "-run", status.UndecidedRun)
		})
	}
}

// makeUndecided archives a database, and then a copy that lacks its last commit.
func makeUndecided(t *testing.T, to string) {
	t.Helper()
	testutil.Must(t, os.RemoveAll(to))
	_, err := archive.Init(t.Context(), archive.Dir(to+"/archive"), archive.Options{})
	testutil.Must(t, err)
	dir, image := t.TempDir(), t.TempDir()
	s := openFile(t, dir)
	commit := func(text string) { storagetest.Commit(t, s, map[raidstorage.OID]string{0: storagetest.Pickled(text)}) }
	commit("kept")
	testutil.Must(t, os.CopyFS(image, os.DirFS(dir)))
	ar := newArchiver(t, to+"/archive", archive.Options{})
	syncArchive(t, ar, s)
	commit("lost")
	syncArchive(t, ar, s)
	writeListing(t, to+"/lost.txt", contents(t, s))

	s = openFile(t, image)
	commit("after the return")
	syncArchive(t, newArchiver(t, to+"/archive", archive.Options{}), s)
	writeListing(t, to+"/current.txt", contents(t, s))
}

// transactionEnds returns the number of lines up to the end of each transaction in the result of contents.
func transactionEnds(lines []string) (ends []int) {
	for i := range lines {
		if i+1 == len(lines) || strings.Contains(lines[i+1], ": status ") {
			ends = append(ends, i+1)
		}
	}
	return ends
}

// testArchive is a copy of a release's archive.
type testArchive struct {
	t     *testing.T
	dir   string
	opts  archive.Options
	flags []string // for the key
}

func copyArchive(t *testing.T, fixture string) *testArchive {
	t.Helper()
	a := &testArchive{t: t, dir: t.TempDir()}
	testutil.Must(t, os.CopyFS(a.dir, os.DirFS(fixture)))
	if filepath.Base(fixture) == "encrypted" {
		var err error
		a.opts.Key, err = os.ReadFile(fixture + ".key")
		testutil.Must(t, err)
		a.flags = []string{"-key-file", filepath.Join(t.TempDir(), "key")}
		testutil.Must(t, os.WriteFile(a.flags[1], a.opts.Key, 0o600))
	}
	return a
}

func (a *testArchive) run(args ...string) {
	a.t.Helper()
	mustRun(a.t, append(args, a.flags...)...)
}

// restore restores into a new file, which must have exactly the wanted contents, and returns it open.
func (a *testArchive) restore(want []string, flags ...string) *filestorage.Storage {
	a.t.Helper()
	dir := a.t.TempDir()
	a.run(append([]string{"restore", a.dir, filepath.Join(dir, "Data.fs"), "-blob-dir", filepath.Join(dir, "blobs")}, flags...)...)
	s := openFile(a.t, dir)
	if got := contents(a.t, s); !slices.Equal(got, want) {
		a.t.Errorf("restore %v wrote\n%s\nwant\n%s", flags, strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
	return s
}

// timeline returns the only timeline.
func (a *testArchive) timeline() archive.Timeline {
	a.t.Helper()
	opened, err := archive.Open(a.t.Context(), archive.Dir(a.dir), a.opts)
	testutil.Must(a.t, err)
	all, err := opened.Timelines(a.t.Context())
	if err != nil || len(all) != 1 || len(all[0].Ranges) == 0 {
		a.t.Fatalf("timelines %+v, %v", all, err)
	}
	return all[0]
}

func newArchiver(t *testing.T, dir string, opts archive.Options) *archive.Archiver {
	t.Helper()
	ar, err := archive.NewArchiver(archive.Dir(dir), archive.Config{Options: opts})
	testutil.Must(t, err)
	return ar
}

func syncArchive(t *testing.T, ar *archive.Archiver, s raidstorage.Storage) {
	t.Helper()
	testutil.Must(t, ar.Sync(t.Context(), archive.Source{Storage: s, ID: archivedID, Host: "one"}))
}

// makeArchives writes a plain and an encrypted archive of one database.
func makeArchives(t *testing.T, to string) {
	t.Helper()
	testutil.Must(t, os.RemoveAll(to))
	key, _, err := archive.GenerateKey()
	testutil.Must(t, err)
	writeListing(t, filepath.Join(to, "encrypted.key"), []string{"# This key protects only test data.", strings.TrimSpace(string(key))})
	all := map[string]archive.Options{filepath.Join(to, "plain"): {}, filepath.Join(to, "encrypted"): {Key: key}}
	s := openFile(t, t.TempDir())
	var first []*archive.Archiver
	fill(t, s, func() {
		for dir, opts := range all {
			a, err := archive.Init(t.Context(), archive.Dir(dir), opts)
			testutil.Must(t, err)
			first = append(first, newArchiver(t, dir, opts))
			syncArchive(t, first[len(first)-1], s)
			_, err = a.Verify(t.Context(), archive.VerifyOptions{})
			testutil.Must(t, err)
		}
	})
	for _, ar := range first {
		syncArchive(t, ar, s)
	}
	txn, err := s.Begin(t.Context(), raidstorage.Meta{User: []byte("\xff"), Description: []byte("second run: ü"), Extension: []byte("\x80\x03}X\x01\x00\x00\x00kK\x07s.")})
	testutil.Must(t, err)
	testutil.Must(t, txn.Store(t.Context(), 5, 0, []byte(storagetest.Pickled("five"))))
	_, err = txn.Vote(t.Context())
	testutil.Must(t, err)
	_, err = txn.Finish(t.Context())
	testutil.Must(t, err)
	for dir, opts := range all {
		syncArchive(t, newArchiver(t, dir, opts), s)
	}
	writeListing(t, filepath.Join(to, "contents.txt"), contents(t, s))
}
