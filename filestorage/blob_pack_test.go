package filestorage_test

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// countBlobs returns how many blobs are in a directory.
func countBlobs(t testing.TB, dir string) (n int) {
	t.Helper()
	dir, err := filepath.EvalSymlinks(dir)
	if err != nil {
		t.Fatal(err)
	}
	err = filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		if strings.HasSuffix(path, ".blob") {
			n++
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return n
}

// rewriteBlobs writes each of three blobs twice, so that a pack to the returned tid removes
// three.
func rewriteBlobs(t testing.TB, s *filestorage.Storage) (last storage.TID) {
	t.Helper()
	put(t, s, 0, storagetest.Pickled("root", 1, 2, 3))
	for _, content := range []string{"old", "new"} {
		for oid := range storage.OID(3) {
			last = putBlob(t, s, oid+1, content)
		}
	}
	return last
}

// killedAfterSwitch cancels a context once the packed file has been renamed into place.
type killedAfterSwitch struct {
	filestorage.DirOps
	kill func()
}

func (d killedAfterSwitch) Rename(old, new string) error {
	if strings.HasSuffix(old, ".pack") {
		defer d.kill()
	}
	return d.DirOps.Rename(old, new)
}

// interruptPack packs s to through, and interrupts the pack just after the rename.
func interruptPack(t testing.TB, s *filestorage.Storage, through storage.TID) {
	t.Helper()
	ctx, kill := context.WithCancel(t.Context())
	s.SetDir(killedAfterSwitch{filestorage.OSDir(), kill})
	if err := s.Pack(ctx, storage.PackOptions{Through: through, GC: true}); !errors.Is(err, context.Canceled) {
		t.Fatalf("Pack: %v", err)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
}

// sweep completes the blob sweep that Open starts in the background, by running a pack that has
// nothing else to do.
func sweep(t testing.TB, s *filestorage.Storage) {
	t.Helper()
	if err := s.Pack(t.Context(), storage.PackOptions{Through: 1}); err != nil {
		t.Fatal(err)
	}
}

func TestAPackThatWasInterruptedLeavesNoBlobs(t *testing.T) {
	t.Parallel()
	for _, dropOld := range []bool{false, true} {
		dir := t.TempDir()
		opts := filestorage.Options{BlobDir: filepath.Join(dir, "blobs"), PackDropOld: dropOld}
		path := filepath.Join(dir, "Data.fs")
		s := openFor(t, path, opts)
		last := rewriteBlobs(t, s)
		interruptPack(t, s, last)
		if n := countBlobs(t, opts.BlobDir); n != 6 {
			t.Fatalf("%d blobs after the kill, want all 6", n)
		}
		s = openFor(t, path, opts)
		if err := s.Pack(t.Context(), storage.PackOptions{Through: last, GC: true}); err != nil {
			t.Fatal(err)
		}
		if n := countBlobs(t, opts.BlobDir); n != 3 {
			t.Errorf("dropOld=%v: %d blobs, want 3", dropOld, n)
		}
		for oid := range storage.OID(3) {
			if got, err := readAll(s.OpenBlob(t.Context(), oid+1, serialOf(t, s, oid+1))); got != "new" || err != nil {
				t.Errorf("blob %v is %q (%v)", oid+1, got, err)
			}
		}
		for _, rest := range []string{".unswept", ".pack"} {
			if _, err := os.Lstat(path + rest); err == nil {
				t.Errorf("%s is left", rest)
			}
		}
		if _, err := os.Lstat(path + ".old"); (err == nil) == dropOld {
			t.Errorf("dropOld=%v: the old file: %v", dropOld, err)
		}
	}
}

// If the data file was replaced after an interrupted pack, the blobs that it does not reference and
// the old file may be the only copies. They are removed only when the log is complete again.
func TestInterruptedPackKeepsBlobsIfTheDataFileWasReplaced(t *testing.T) {
	t.Parallel()
	for _, other := range []string{"a new one", "a backup"} {
		for _, note := range []string{"of this version", "of an earlier one"} {
			t.Run(other+", note "+note, func(t *testing.T) {
				t.Parallel()
				path := filepath.Join(t.TempDir(), "Data.fs")
				s := openBlobs(t, path, filestorage.Options{PackDropOld: true})
				rewriteBlobs(t, s)
				backup := read(t, path)
				interruptPack(t, s, putBlob(t, s, 1, "newest"))
				packed := read(t, path)
				if note == "of an earlier one" {
					write(t, path+".unswept", nil)
				}
				become := func(data []byte) *filestorage.Storage {
					t.Helper()
					if err := errors.Join(os.Remove(path), os.Remove(path+".index")); err != nil {
						t.Fatal(err)
					}
					write(t, path, data)
					s := openBlobs(t, path, filestorage.Options{PackDropOld: true})
					sweep(t, s)
					return s
				}
				if other == "a new one" {
					backup = nil
				}
				s = become(backup)
				if n := countBlobs(t, path+".blobs"); n != 7 {
					t.Errorf("%d blobs beside another file, want all 7", n)
				}
				if _, err := os.Stat(path + ".old"); err != nil {
					t.Error(err)
				}
				put(t, s, 9, "so that there is an index")
				if err := s.Close(); err != nil {
					t.Fatal(err)
				}
				become(packed)
				if n := countBlobs(t, path+".blobs"); n != 3 {
					t.Errorf("%d blobs beside the packed file, want 3", n)
				}
				for _, rest := range []string{".unswept", ".old"} {
					if _, err := os.Stat(path + rest); err == nil {
						t.Errorf("%s is left", rest)
					}
				}
			})
		}
	}
}

// This layout is typical of containers.
func TestPackWithBlobsOnAnotherVolume(t *testing.T) {
	t.Parallel()
	volume := testutil.MemoryDir(t) // with only one volume, the old blobs are kept
	dir := t.TempDir()
	opts := filestorage.Options{BlobDir: filepath.Join(dir, "blobs")}
	if err := os.Symlink(volume, opts.BlobDir); err != nil {
		t.Fatal(err)
	}
	s := openFor(t, filepath.Join(dir, "Data.fs"), opts)
	for range 2 {
		last := rewriteBlobs(t, s)
		if err := s.Pack(t.Context(), storage.PackOptions{Through: last, GC: true}); err != nil {
			t.Fatal(err)
		}
		if n := countBlobs(t, opts.BlobDir); n != 3 {
			t.Errorf("%d blobs after the pack, want 3", n)
		}
		if err := s.Check(t.Context()); err != nil {
			t.Error(err)
		}
	}
}

// A Data.fs is often a link to another disk.
func TestPackPreservesASymlinkedDataFile(t *testing.T) {
	t.Parallel()
	real, path := filepath.Join(t.TempDir(), "zodb.fs"), filepath.Join(t.TempDir(), "Data.fs")
	if err := os.Symlink(real, path); err != nil {
		t.Fatal(err)
	}
	s := openFor(t, path, filestorage.Options{})
	put(t, s, 0, storagetest.Pickled("old"))
	last := put(t, s, 0, storagetest.Pickled("new"))
	before := len(read(t, path))
	for range 2 {
		if err := s.Pack(t.Context(), storage.PackOptions{Through: last, GC: true}); err != nil {
			t.Fatal(err)
		}
		last = put(t, s, 0, storagetest.Pickled("newer"))
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	if to, err := os.Readlink(path); to != real || err != nil {
		t.Errorf("the link goes to %q (%v)", to, err)
	}
	if string(read(t, real)) != string(read(t, path)) || len(read(t, real+".old")) == before {
		t.Error("the file that the link names was not packed")
	}
	if got := current(t, openFor(t, path, filestorage.Options{}), 0); got != storagetest.Pickled("newer") {
		t.Errorf("the object is %q", got)
	}
}

func TestNewFilesArePrivateAndPackKeepsPermissions(t *testing.T) {
	t.Parallel()
	perm := func(path string) fs.FileMode {
		info, err := os.Stat(path)
		if err != nil {
			t.Fatal(err)
		}
		return info.Mode().Perm()
	}
	dir := t.TempDir()
	path, blobs := filepath.Join(dir, "Data.fs"), filepath.Join(dir, "var", "blobs")
	s := openFor(t, path, filestorage.Options{BlobDir: blobs})
	last := rewriteBlobs(t, s)
	if got := []fs.FileMode{perm(path), perm(path + ".lock"), perm(blobs), perm(filepath.Dir(blobs))}; got[0] != 0o600 || got[1] != 0o600 || got[2] != 0o700 || got[3] != 0o700 {
		t.Errorf("data, lock, blobs and their parent have %v", got)
	}
	// The pack preserves permissions that let another user read the file.
	if err := os.Chmod(path, 0o640); err != nil {
		t.Fatal(err)
	}
	if err := s.Pack(t.Context(), storage.PackOptions{Through: last, GC: true}); err != nil {
		t.Fatal(err)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	fresh := filepath.Join(dir, "fresh.fs")
	if _, err := filestorage.Recover(t.Context(), path, fresh, filestorage.InspectOptions{}); err != nil {
		t.Fatal(err)
	}
	for _, file := range []string{path, path + ".index", path + ".old", fresh} {
		if got := perm(file); got != 0o640 {
			t.Errorf("%s has %v, want that of the data", file, got)
		}
	}
}

func rename(t testing.TB, from, to string) {
	t.Helper()
	if err := os.Rename(from, to); err != nil {
		t.Fatal(err)
	}
}

// restored returns a storage with one blob whose data file was restored from a backup, which rolled
// back two transactions with blobs.
func restored(t *testing.T, opts filestorage.Options) (s *filestorage.Storage, dir string, kept storage.TID) {
	t.Helper()
	s, dir = tempBlobs(t, opts)
	put(t, s, 0, "root")
	kept = putBlob(t, s, 1, "kept")
	backup := read(t, s.Name())
	putBlob(t, s, 1, "rolled back")
	putBlob(t, s, 2, "rolled back")
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	write(t, s.Name(), backup)
	s = openBlobs(t, s.Name(), opts)
	now := time.Now() // the clock of file times is coarse
	if err := os.Chtimes(s.Name()+".lock", now, now); err != nil {
		t.Fatal(err)
	}
	return s, dir, kept
}

func stagedPackTo(t *testing.T, s *filestorage.Storage, through storage.TID, switches bool) {
	t.Helper()
	staged, err := s.StagePack(t.Context(), storage.PackOptions{Through: through, Decided: true})
	if err != nil {
		t.Fatal(err)
	}
	if switches {
		err = staged.Switch(t.Context())
	}
	if err := errors.Join(err, staged.End(t.Context())); err != nil {
		t.Fatal(err)
	}
}

// wantOrphans checks that the last pack has reported n orphans, and that a check of the open storage lists as many.
func wantOrphans(t *testing.T, s *filestorage.Storage, dir string, n int) {
	t.Helper()
	usage, err := s.Room(t.Context(), false)
	if reported := strings.Contains(usage.PackWarning, fmt.Sprintf("%s: %d;", dir, n)); err != nil || reported != (n > 0) || n == 0 && usage.PackWarning != "" {
		t.Errorf("the pack warns %q, %v; want %d orphans", usage.PackWarning, err, n)
	}
	listed := 0
	_, err = filestorage.Check(t.Context(), s.Name(), filestorage.InspectOptions{Live: true, BlobDir: dir, Opaque: true, Found: func(f filestorage.Finding) {
		if f.Kind == "orphan" {
			listed++
		}
	}})
	if err != nil || listed != n {
		t.Errorf("a check lists %d orphans, %v; want %d", listed, err, n)
	}
}

func TestEveryPackKeepsAndReportsOrphans(t *testing.T) {
	t.Parallel()
	for name, packIt := range map[string]func(s *filestorage.Storage, kept storage.TID){
		"nothing to free":         func(s *filestorage.Storage, kept storage.TID) { pack(t, s, kept, false) },
		"too early":               func(s *filestorage.Storage, _ storage.TID) { pack(t, s, 1, false) },
		"packed":                  func(s *filestorage.Storage, _ storage.TID) { pack(t, s, put(t, s, 0, "root again"), false) },
		"staged":                  func(s *filestorage.Storage, _ storage.TID) { stagedPackTo(t, s, put(t, s, 0, "root again"), true) },
		"staged, nothing to free": func(s *filestorage.Storage, kept storage.TID) { stagedPackTo(t, s, kept, true) },
	} {
		t.Log(name)
		s, dir, kept := restored(t, filestorage.Options{PackDropOld: true})
		packIt(s, kept)
		if n := countBlobs(t, dir); n != 3 {
			t.Errorf("%d blobs, want 3", n)
		}
		wantBlob(t, s, 1, kept, "kept")
		wantOrphans(t, s, dir, 2)
	}
}

func TestTheWarningEndsWithTheOrphans(t *testing.T) {
	t.Parallel()
	s, dir, kept := restored(t, filestorage.Options{})
	pack(t, s, kept, false)
	if err := os.RemoveAll(filepath.Join(dir, filepath.Dir(bushyPath(2, kept)))); err != nil {
		t.Fatal(err)
	}
	pack(t, s, putBlob(t, s, 1, "replaced"), false) // the blob that it removes is no orphan
	wantOrphans(t, s, dir, 1)
	orphans, _ := filepath.Glob(filepath.Join(dir, filepath.Dir(bushyPath(1, kept)), "*"))
	if err := os.Remove(orphans[0]); err != nil {
		t.Fatal(err)
	}
	pack(t, s, kept, false)
	wantOrphans(t, s, dir, 0)
}

// onLog calls do when a log line contains text.
type onLog struct {
	text string
	do   func()
}

func (l *onLog) Write(line []byte) (int, error) {
	if l.do != nil && strings.Contains(string(line), l.text) {
		l.do()
	}
	return len(line), nil
}

// Until its transaction is finished, the blob of a vote has no record. An operator would delete it if it were listed.
func TestTheBlobOfACommitInProgressIsNoOrphan(t *testing.T) {
	t.Parallel()
	s, dir := tempBlobs(t, filestorage.Options{})
	last := putBlob(t, s, 1, "one")
	txn := begin(t, s, storage.Meta{})
	if err := storage.StoreBlob(t.Context(), txn, 2, 0, []byte(blobRecord), strings.NewReader("two")); err != nil {
		t.Fatal(err)
	}
	vote, err := txn.Vote(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	pack(t, s, last, false)
	wantOrphans(t, s, dir, 0)
	if _, err := txn.Finish(t.Context()); err != nil {
		t.Fatal(err)
	}
	wantBlob(t, s, 2, vote.TID, "two")
}

// Without rule K10: A trial copy of a site keeps the original's `blob-dir`. Its pack deletes the uploads that the original
// has received since, because they look like the blobs of rolled-back transactions.
func TestAPackOfACopyKeepsTheUploadsOfTheOriginal(t *testing.T) {
	t.Parallel()
	original, dir := tempBlobs(t, filestorage.Options{})
	put(t, original, 0, "root")
	putBlob(t, original, 1, "logo")
	path := filepath.Join(t.TempDir(), "Data.fs")
	write(t, path, read(t, original.Name()))
	upload := putBlob(t, original, 2, "upload")
	if err := original.Close(); err != nil { // like Python's, it now holds no lock on the directory
		t.Fatal(err)
	}
	trial := openFor(t, path, filestorage.Options{BlobDir: dir})
	for _, text := range []string{"one", "two"} {
		pack(t, trial, put(t, trial, 0, text), false)
	}
	wantOrphans(t, trial, dir, 1)
	wantBlob(t, openBlobs(t, original.Name(), filestorage.Options{}), 2, upload, "upload")
}
