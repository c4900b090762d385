package filestorage_test

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// blobFixture returns a fixture of storages whose blob directory is set up by prepare.
func blobFixture(prepare func(t testing.TB, dir string)) storagetest.Fixture {
	again := func(t testing.TB, s storage.Storage, opts filestorage.Options) storage.Storage {
		t.Helper()
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
		opts.Durability = filestorage.NoSync
		return openBlobs(t, s.Name(), opts)
	}
	f := fixture(filestorage.NoSync)
	f.Open = func(t testing.TB) storage.Storage {
		t.Helper()
		path := filepath.Join(t.TempDir(), "Data.fs")
		prepare(t, path+".blobs")
		return openBlobs(t, path, filestorage.Options{Durability: filestorage.NoSync})
	}
	f.Reopen = func(t testing.TB, s storage.Storage) storage.Storage {
		t.Helper()
		return again(t, s, filestorage.Options{MustExist: true})
	}
	f.ReadOnly = func(t testing.TB, s storage.Storage) storage.Storage {
		t.Helper()
		return again(t, s, filestorage.Options{ReadOnly: true})
	}
	f.Capabilities |= storagetest.BlobLoader
	return f
}

func tempBlobs(t testing.TB, opts filestorage.Options) (s *filestorage.Storage, dir string) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "Data.fs")
	return openBlobs(t, path, opts), path + ".blobs"
}

// filesIn returns the relative paths of the files under dir, except for .raidstorage-id and the checksums.
func filesIn(t testing.TB, dir string) (names []string) {
	t.Helper()
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err == nil && !d.IsDir() && d.Name() != ".raidstorage-id" {
			name, _ := filepath.Rel(dir, path)
			names = append(names, name)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return names
}

func TestFileStorageWithBlobsConforms(t *testing.T) {
	t.Parallel()
	for name, prepare := range map[string]func(testing.TB, string){"bushy": func(testing.TB, string) {}, "lawn": lawn} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			storagetest.Run(t, blobFixture(prepare))
		})
	}
}

func blobOf(content string) func(context.Context) (io.ReadCloser, error) {
	return func(context.Context) (io.ReadCloser, error) { return io.NopCloser(strings.NewReader(content)), nil }
}

func TestTheLayoutIsChosenAsPythonDoes(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		files map[string]string // existing files; an entry without content is a directory
		want  string
	}{
		"missing":             {nil, "bushy"},
		"empty":               {map[string]string{"": ""}, "bushy"},
		"hidden files":        {map[string]string{".svn": ""}, "bushy"},
		"used, not marked":    {map[string]string{"tmp": ""}, "lawn"},
		"marked bushy, used":  {map[string]string{".layout": "bushy", "tmp": ""}, "bushy"},
		"marked lawn, a line": {map[string]string{".layout": " lawn\n"}, "lawn"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			path := filepath.Join(t.TempDir(), "Data.fs")
			for file, content := range test.files {
				name := filepath.Join(path+".blobs", file)
				if content == "" {
					mkdir(t, name)
				} else {
					mkdir(t, filepath.Dir(name))
					write(t, name, []byte(content))
				}
			}
			s := openBlobs(t, path, filestorage.Options{Durability: filestorage.NoSync})
			commit(t, s, storage.Meta{TID: 0x03f1}, func(txn storage.Txn) error {
				return storage.StoreBlob(t.Context(), txn, 0x12ab, 0, []byte("x"), strings.NewReader("blob"))
			})
			marker, err := os.ReadFile(path + ".blobs/.layout")
			if got := strings.TrimSpace(string(marker)); got != test.want {
				t.Errorf("the marker is %q (%v), want %q", marker, err, test.want)
			}
			want := map[string]string{
				"bushy": "0x00/0x00/0x00/0x00/0x00/0x00/0x12/0xab/0x03f1.blob", "lawn": "0x12ab/0x03f1.blob",
			}[test.want]
			info, err := os.Stat(filepath.Join(path+".blobs", want))
			if err != nil || info.Mode().Perm() != 0o444 {
				t.Errorf("%s: %v, %v; there are %q", want, info, err, filesIn(t, path+".blobs"))
			}
			got, err := s.BlobPath(t.Context(), 0x12ab, 0x03f1)
			if err != nil || got != filepath.Join(path+".blobs", want) {
				t.Errorf("BlobPath: %q, %v", got, err)
			}
			wantBlob(t, s, 0x12ab, 0x03f1, "blob")
		})
	}
}

func TestAnUnknownLayoutIsRefused(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "Data.fs")
	mkdir(t, path+".blobs")
	for _, marker := range []string{"", "meadow"} {
		write(t, path+".blobs/.layout", []byte(marker))
		_, err := filestorage.Open(t.Context(), path, filestorage.Options{BlobDir: path + ".blobs"})
		wantErr[*storage.InvalidError](t, err)
	}
}

func TestWithoutABlobDirThereAreNoBlobs(t *testing.T) {
	t.Parallel()
	s := temp(t)
	_, err := storage.Can[storage.BlobLoader](s)
	wantErr[*storage.UnsupportedError](t, err)
	_, err = s.OpenBlob(t.Context(), 1, 1)
	wantErr[*storage.UnsupportedError](t, err)
	txn := begin(t, s, storage.Meta{})
	err = storage.StoreBlob(t.Context(), txn, 1, 0, []byte("x"), strings.NewReader(""))
	wantErr[*storage.UnsupportedError](t, err)
}

func TestReadOnlyNeedsTheBlobDirAndChangesNothing(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "Data.fs")
	s := openBlobs(t, path, filestorage.Options{Durability: filestorage.NoSync})
	tid := putBlob(t, s, 1, "one")
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	leftover := filepath.Join(path+".blobs", "tmp", "raidstorage-1.tmp")
	write(t, leftover, []byte("of a writer"))
	before := filesIn(t, path+".blobs")
	r := openBlobs(t, path, filestorage.Options{ReadOnly: true})
	wantBlob(t, r, 1, tid, "one")
	if err := r.Close(); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(filesIn(t, path+".blobs"), before); diff != "" {
		t.Error(diff)
	}
	_, err := filestorage.Open(t.Context(), path, filestorage.Options{ReadOnly: true, BlobDir: path + ".missing"})
	if !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("a missing directory: %v", err)
	}
}

// blobPickle is the record of a blob: its class and no state.
const blobPickle = "\x80\x03cZODB.blob\nBlob\n.\x80\x03N."

// A pack keeps a revision that a later undo repeats. Its blob must stay loadable by oid and tid,
// because a recovery from a server loads it that way.
func TestBlobOfABackPointerTargetSurvivesAPack(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	dir := t.TempDir()
	s, err := filestorage.Open(ctx, filepath.Join(dir, "Data.fs"), filestorage.Options{BlobDir: filepath.Join(dir, "blobs")})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	storagetest.Commit(t, s, map[storage.OID]string{0: storagetest.Pickled("root", 1)})
	record := strings.Replace(storagetest.Pickled("blob"), "cpersistent.mapping\nPersistentMapping\n", "cZODB.blob\nBlob\n", 1)
	put := func(serial storage.TID, content string) storage.TID {
		return storagetest.Transact(t, s, storage.Meta{}, func(txn storage.Txn) error {
			return storage.StoreBlob(ctx, txn, 1, serial, []byte(record+content), strings.NewReader(content))
		})
	}
	undo := func(tid storage.TID) storage.TID {
		return storagetest.Transact(t, s, storage.Meta{}, func(txn storage.Txn) error { return storage.Undo(ctx, txn, tid) })
	}
	second := put(put(0, "first"), "second")
	undone := undo(second)
	again := undo(undone)
	if err := s.Pack(ctx, storage.PackOptions{Through: undone, GC: true}); err != nil {
		t.Fatal(err)
	}
	log, err := storagetest.Log(ctx, s)
	if err != nil {
		t.Fatal(err)
	}
	got := map[storage.TID]string{}
	for _, txn := range log {
		for _, rec := range txn.Records {
			if !rec.HasBlob {
				continue
			}
			blob, err := readAll(s.OpenBlob(ctx, rec.OID, rec.TID))
			if err != nil {
				t.Errorf("the blob of %v, %v, which the log has: %v", rec.OID, rec.TID, err)
			}
			got[rec.TID] = blob
		}
	}
	if diff := cmp.Diff(map[storage.TID]string{second: "second", undone: "first", again: "second"}, got); diff != "" {
		t.Errorf("blobs (-want +got):\n%s", diff)
	}
	if _, err := s.OpenBlob(ctx, 0, again); err == nil {
		t.Error("the root has a blob")
	}
}

// A recovery into a new data file restores a record without its blob, because the other backends
// have lost it. The copy in the blob directory must be kept. The same holds for a record that
// repeats an earlier one.
func TestRestoreWithoutABlobKeepsTheExistingBlobFile(t *testing.T) {
	t.Parallel()
	s, dir := tempBlobs(t, filestorage.Options{})
	first := put(t, s, 9, "plain")
	one, two := first+1<<40, first+2<<40
	mkdir(t, filepath.Dir(filepath.Join(dir, bushyPath(1, one))))
	write(t, filepath.Join(dir, bushyPath(1, one)), []byte("one"))
	write(t, filepath.Join(dir, bushyPath(1, two)), []byte("two"))
	for _, rec := range []storage.Record{{TID: one}, {TID: two, DataTID: one}} {
		rec.OID, rec.Data = 1, []byte(blobRecord)
		commit(t, s, storage.Meta{TID: rec.TID}, func(txn storage.Txn) error { return txn.Restore(t.Context(), rec) })
	}
	wantBlob(t, s, 1, one, "one")
	wantBlob(t, s, 1, two, "two")
}

func TestBlobsAreServedDespiteAWrongLayoutMarker(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		layout, marker, want string
		mixed                bool // a blob was written under the wrong marker
	}{
		{"bushy", "lawn", "bushy", false}, {"lawn", "bushy", "lawn", false}, {"bushy", "", "bushy", false}, {"lawn", "", "lawn", false},
		{"bushy", "lawn", "lawn", true}, {"lawn", "bushy", "bushy", true},
	} {
		path := filepath.Join(t.TempDir(), "Data.fs")
		dir := path + ".blobs"
		marker := filepath.Join(dir, blobdir.Marker)
		mkdir(t, dir)
		write(t, marker, []byte(c.layout))
		s := openBlobs(t, path, filestorage.Options{Durability: filestorage.NoSync})
		tids := []storage.TID{putBlob(t, s, 0, "blob"), putBlob(t, s, 1, "blob"), putBlob(t, s, 2, "blob")}
		if err := errors.Join(s.Close(), os.Remove(marker), os.Remove(filepath.Join(dir, ".raidstorage-id"))); err != nil {
			t.Fatal(err)
		}
		if c.marker != "" {
			write(t, marker, []byte(c.marker))
		}
		if c.mixed {
			to := filepath.Join(dir, blobdir.File(c.marker, 2, tids[2]))
			mkdir(t, filepath.Dir(to))
			rename(t, filepath.Join(dir, blobdir.File(c.layout, 2, tids[2])), to)
		}
		for _, readOnly := range []bool{!c.mixed, false} {
			s := openBlobs(t, path, filestorage.Options{ReadOnly: readOnly})
			for oid, tid := range tids {
				wantBlob(t, s, storage.OID(oid), tid, "blob")
			}
			if err := errors.Join(s.Check(t.Context()), s.Close()); err != nil {
				t.Errorf("%+v: %v", c, err)
			}
		}
		if got, n := string(read(t, marker)), countBlobs(t, dir); got != c.want || n != 3 {
			t.Errorf("%+v: marker %q, %d blobs", c, got, n)
		}
	}
}

// moveBehindLink moves path elsewhere and leaves a relative symbolic link in its place.
func moveBehindLink(t testing.TB, path string) {
	t.Helper()
	elsewhere := filepath.Join(t.TempDir(), "moved")
	err := os.Rename(path, elsewhere)
	if err == nil {
		elsewhere, err = filepath.Rel(filepath.Dir(path), elsewhere)
	}
	if err == nil {
		err = os.Symlink(elsewhere, path)
	}
	if err != nil {
		t.Fatal(err)
	}
}

// Some blobs were moved to another disk. Truncating a transaction must not remove the link to them.
func TestBlobsBehindALinkStayWhenOneIsCutOff(t *testing.T) {
	t.Parallel()
	for name, prepare := range map[string]func(testing.TB, string){"bushy": func(testing.TB, string) {}, "lawn": lawn} {
		path := filepath.Join(t.TempDir(), "Data.fs")
		prepare(t, path+".blobs")
		s := openBlobs(t, path, filestorage.Options{})
		first := putBlob(t, s, 0x01_02_03, "stays")
		folder, err := s.BlobFolder(0x01_02_03)
		if err != nil {
			t.Fatal(err)
		}
		other := storage.OID(0x01_05_06)
		if name == "lawn" {
			other = 0x01_02_03
		} else {
			folder = filepath.Dir(filepath.Dir(folder))
		}
		moveBehindLink(t, folder)
		last := putBlob(t, s, other, "goes")
		if err := s.TruncateAfter(t.Context(), first, last); err != nil {
			t.Fatal(err)
		}
		wantBlob(t, s, 0x01_02_03, first, "stays")
	}
}

// Recover copies a linked blob's content, because the link would dangle in the new directory.
func TestRecoverCopiesBlobsBehindLinks(t *testing.T) {
	t.Parallel()
	s, dir := tempBlobs(t, filestorage.Options{})
	tid, gone := putBlob(t, s, 1, "content"), putBlob(t, s, 2, "gone")
	for oid, tid := range map[storage.OID]storage.TID{1: tid, 2: gone} {
		path, err := s.BlobPath(t.Context(), oid, tid)
		if err != nil {
			t.Fatal(err)
		}
		moveBehindLink(t, path)
		if oid == 2 {
			if path, err = filepath.EvalSymlinks(path); err == nil {
				err = os.Remove(path)
			}
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	blobs := filepath.Join(t.TempDir(), "deeper", "fresh")
	mkdir(t, filepath.Dir(blobs))
	fresh, all, report, err := salvage(t, s.Name(), filestorage.InspectOptions{BlobDir: dir, FreshBlobDir: blobs})
	if err != nil || report.Blobs != 1 || len(all) != 1 || all[0].Kind != "blob" || all[0].OID != 2 {
		t.Errorf("%+v, %+v (%v)", all, report, err)
	}
	wantBlob(t, openFor(t, fresh, filestorage.Options{BlobDir: blobs}), 1, tid, "content")
}

// A blob was moved to another disk and replaced by a link. While that disk is unmounted, the link
// is the only trace of it.
func TestTruncationKeepsABlobLinkToAnUnmountedDisk(t *testing.T) {
	t.Parallel()
	s, _ := tempBlobs(t, filestorage.Options{})
	first, last := putBlob(t, s, 1, "here"), putBlob(t, s, 2, "elsewhere")
	path, err := s.BlobPath(t.Context(), 2, last)
	if err != nil {
		t.Fatal(err)
	}
	away := filepath.Join(t.TempDir(), "not mounted", "blob")
	if err := errors.Join(os.Remove(path), os.Symlink(away, path), s.TruncateAfter(t.Context(), first, last)); err != nil {
		t.Fatal(err)
	}
	kept := 0
	err = filepath.WalkDir(s.Name()+".tr0.blobs", func(path string, _ fs.DirEntry, err error) error {
		if to, _ := os.Readlink(path); to == away {
			kept++
		}
		return err
	})
	if err != nil || kept != 1 {
		t.Errorf("%d links are kept, error %v", kept, err)
	}
}
