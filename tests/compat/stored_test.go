package compat

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/config"
	"github.com/zeoraid/raidstorage/internal/format/statefile"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storagetest"
)

// TestStored checks that the files of a release open intact. The mirror of a, b and c had a pack,
// an undo and blobs; then c was disabled, and more was committed. One copy of its files was made
// after a clean shutdown, and one while it was open, as after a power failure.
func TestStored(t *testing.T) {
	t.Parallel()
	if dir := recording(); dir != "" {
		makeStored(t, filepath.Join(dir, "stored"))
	}
	for _, fixture := range slices.Concat(released(t, "stored/closed"), released(t, "stored/killed")) {
		t.Run(sampleName(fixture), func(t *testing.T) {
			t.Parallel()
			dir := t.TempDir()
			if err := os.CopyFS(dir, os.DirFS(fixture)); err != nil {
				t.Fatal(err)
			}
			want := listing(t, filepath.Join(filepath.Dir(fixture), "contents.txt"))
			m := openStored(t, dir)
			if got := states(m); got != "a in sync, b in sync, c disabled" {
				t.Errorf("after the start: %s", got)
			}
			same(t, "the mirror", contents(t, m), want)
			if err := m.RecoverWith(t.Context(), "c", raidstorage.RecoverOptions{}); err != nil {
				t.Fatal(err)
			}
			if got := states(m); got != "a in sync, b in sync, c in sync" {
				t.Errorf("after the recovery: %s", got)
			}
			report, err := m.Verify(t.Context(), raidstorage.VerifyOptions{Blobs: true})
			if err != nil || report.Findings > 0 || len(report.Backends) != 3 {
				t.Errorf("the copies differ: %+v, %v", report, err)
			}
			storagetest.Commit(t, m, map[raidstorage.OID]string{100: "new"})
			closeStored(t, m)

			// Each backend alone holds the whole database, also after a second start.
			m = openStored(t, dir)
			all := contents(t, m)
			closeStored(t, m)
			if missing := gone(want, all); len(missing) > 0 {
				t.Errorf("after a second start there is no more: %q", missing)
			}
			for _, name := range []string{"a", "b", "c"} {
				s, err := standaloneConfig(t, dir, name).Open(t.Context(), nil)
				if err != nil {
					t.Fatal(err)
				}
				same(t, name+" alone", contents(t, s.Storages[name]), all)
				if err := s.Close(); err != nil {
					t.Error(err)
				}
			}
		})
	}
}

func same(t *testing.T, what string, got, want []string) {
	t.Helper()
	if missing, more := gone(want, got), gone(got, want); len(missing)+len(more) > 0 || len(want) == 0 {
		t.Errorf("%s: not there any more: %q; not there before: %q", what, missing, more)
	}
}

// settings loads the configuration of the mirror whose files are in dir.
func settings(t *testing.T, dir string) *config.Config {
	t.Helper()
	c, err := config.Load("testdata/stored.conf", config.Options{Getenv: func(name string) (string, bool) { return dir, name == "DIR" }})
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// standaloneConfig returns the configuration that serves one backend alone.
func standaloneConfig(t *testing.T, dir, name string) *config.Config {
	t.Helper()
	c := settings(t, dir)
	members := c.Storages[0].Kind.(*config.Mirror).Members
	c.Storages = slices.DeleteFunc(members, func(s config.Storage) bool { return s.Name != name })
	return c
}

func openStored(t *testing.T, dir string) *raidstorage.Mirror {
	t.Helper()
	opened, err := settings(t, dir).Open(t.Context(), nil)
	if err != nil {
		t.Fatal(err)
	}
	return opened.Mirrors["main"]
}

func closeStored(t *testing.T, m *raidstorage.Mirror) {
	t.Helper()
	if err := m.Close(); err != nil {
		t.Error(err)
	}
}

func states(m *raidstorage.Mirror) string {
	var all []string
	for _, b := range m.Status().Backends {
		all = append(all, b.Name+" "+b.State.String())
	}
	return strings.Join(all, ", ")
}

// contents writes each transaction, record and blob of a storage in one line.
func contents(t *testing.T, s raidstorage.Storage) (lines []string) {
	t.Helper()
	for txn, err := range s.Iterate(t.Context(), 0, raidstorage.MaxTID) {
		if err != nil {
			t.Fatal(err)
		}
		lines = append(lines, fmt.Sprintf("%v: status %q, user %q, description %q, extension %q",
			txn.TID, txn.Status, txn.User, txn.Description, txn.Extension))
		for r, err := range txn.Records {
			if err != nil {
				t.Fatal(err)
			}
			lines = append(lines, fmt.Sprintf("%v: oid %v, as of %v, data %x%s", txn.TID, r.OID, r.DataTID, sha256.Sum256(r.Data), blob(t, r)))
		}
	}
	return lines
}

// blob returns the content of a record's blob, if it has one.
func blob(t *testing.T, r raidstorage.Record) string {
	t.Helper()
	if r.OpenBlob == nil {
		return ""
	}
	f, err := r.OpenBlob(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	text, err := io.ReadAll(f)
	if err != nil {
		t.Fatal(err)
	}
	return fmt.Sprintf(", blob %q", text)
}

// makeStored writes the files that later versions must be able to open.
func makeStored(t *testing.T, to string) {
	t.Helper()
	if err := os.RemoveAll(to); err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	for _, name := range []string{"a", "b", "c"} {
		if err := os.Mkdir(filepath.Join(dir, name), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	m := openStored(t, dir)
	fill(t, m, func() {
		if err := m.Disable(t.Context(), "c", "its disk makes noises"); err != nil {
			t.Fatal(err)
		}
	})

	lines := contents(t, m)
	saveMirrors(t, filepath.Join(to, "killed"), dir)
	closeStored(t, m)
	saveMirrors(t, filepath.Join(to, "closed"), dir)
	writeListing(t, filepath.Join(to, "contents.txt"), lines)
}

// saveMirrors copies the mirrors in dir to a fixture, without the paths of this machine.
func saveMirrors(t *testing.T, to, dir string) {
	t.Helper()
	testutil.Must(t, os.RemoveAll(to))
	testutil.Must(t, os.CopyFS(to, os.DirFS(dir)))
	relocateNotes(t, to, dir)
}

// relocateNotes changes the server's notes below root, which have the absolute paths of the configuration file and
// of the data files in dir, to those of a site in /srv/zeo.
func relocateNotes(t *testing.T, root, dir string) {
	t.Helper()
	testutil.Must(t, filepath.WalkDir(root, func(path string, _ fs.DirEntry, err error) error {
		if err == nil && filepath.Base(path) == "server.json" {
			note := strings.ReplaceAll(listing(t, path)[0], dir, "/srv/zeo")
			writeListing(t, path, []string{regexp.MustCompile(`"config":"[^"]*"`).ReplaceAllString(note, `"config":"/srv/zeo/zeo.conf"`)})
		}
		if err == nil && filepath.Base(path) == "faults.json" {
			var faults json.RawMessage
			testutil.Must(t, statefile.Read(path, &faults))
			writeState(t, path, json.RawMessage(strings.ReplaceAll(string(faults), dir, "/srv/zeo")))
		}
		return err
	}))
}

// writeState writes a file of a state directory, with its checksum.
func writeState(t *testing.T, path string, record any) {
	t.Helper()
	text, err := statefile.Encode(record)
	testutil.Must(t, err)
	writeFile(t, path, text)
}

// fill commits objects, blobs, a pack and an undo, calls disable, and commits some more.
func fill(t *testing.T, s raidstorage.Storage, disable func()) {
	t.Helper()
	commit := func(about string, do func(txn raidstorage.Txn) error) raidstorage.TID {
		t.Helper()
		txn, err := s.Begin(t.Context(), raidstorage.Meta{User: []byte("/acl_users jim"), Description: []byte(about)})
		if err == nil {
			err = do(txn)
		}
		if err == nil {
			_, err = txn.Vote(t.Context())
		}
		if err != nil {
			t.Fatalf("%s: %v", about, err)
		}
		tid, err := txn.Finish(t.Context())
		if err != nil {
			t.Fatalf("%s: %v", about, err)
		}
		return tid
	}
	store := func(oid raidstorage.OID, serial raidstorage.TID, text string, refs ...raidstorage.OID) func(raidstorage.Txn) error {
		return func(txn raidstorage.Txn) error {
			return txn.Store(t.Context(), oid, serial, []byte(storagetest.Pickled(text, refs...)))
		}
	}
	storeBlob := func(oid raidstorage.OID, serial raidstorage.TID, text string) func(raidstorage.Txn) error {
		return func(txn raidstorage.Txn) error {
			return txn.(raidstorage.BlobTxn).StoreBlob(t.Context(), oid, serial, []byte("\x80\x03cZODB.blob\nBlob\n.\x80\x03N."), strings.NewReader(text))
		}
	}
	root := commit("the root", store(0, 0, "root", 1, 2, 3))
	first := commit("an object", store(1, 0, "one"))
	commit("garbage", store(9, 0, "nobody refers to it"))
	photo := commit("a blob", storeBlob(2, 0, "a photo"))
	second := commit("the object again", store(1, first, "two"))
	if err := s.(raidstorage.Packer).Pack(t.Context(), raidstorage.PackOptions{Through: second, GC: true}); err != nil {
		t.Fatal(err)
	}
	third := commit("a mistake", store(1, second, "three"))
	commit("undo of the mistake", func(txn raidstorage.Txn) error { return txn.(raidstorage.UndoTxn).Undo(t.Context(), third) })
	disable()
	commit("the blob again", storeBlob(2, photo, "a better photo"))
	commit("the root again", store(0, root, "root", 1, 2, 3, 4))
	commit("without c", store(4, 0, "four"))
}
