package filestorage_test

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

func TestAReaderThatFailsLeavesTheTransactionUsable(t *testing.T) {
	t.Parallel()
	s, dir := tempBlobs(t, filestorage.Options{})
	broken := fmt.Errorf("broken reader: %w", io.EOF) // not the end of the blob
	txn := begin(t, s, storage.Meta{})
	for _, test := range []struct {
		blob io.Reader
		want error
	}{
		{io.MultiReader(strings.NewReader("half"), iotest.ErrReader(broken)), broken},
		{endless{}, io.ErrNoProgress},
	} {
		err := storage.StoreBlob(t.Context(), txn, 1, 0, []byte(blobRecord), test.blob)
		if !errors.Is(err, test.want) {
			t.Errorf("StoreBlob returned %v, want %v", err, test.want)
		}
	}
	if err := storage.StoreBlob(t.Context(), txn, 2, 0, []byte(blobRecord), iotest.DataErrReader(strings.NewReader("whole"))); err != nil {
		t.Fatal(err)
	}
	if _, err := txn.Vote(t.Context()); err != nil {
		t.Fatal(err)
	}
	tid, err := txn.Finish(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	wantNoBlob(t, s, 1, tid)
	wantBlob(t, s, 2, tid, "whole")
	if got := filesIn(t, dir); len(got) != 2 {
		t.Errorf("there are %q", got)
	}
}

// endless is a reader that never returns data or an error.
type endless struct{}

func (endless) Read([]byte) (int, error) { return 0, nil }

// waitingReader signals each Read on waits, and then blocks on goOn.
type waitingReader struct{ waits, goOn chan struct{} }

func (r waitingReader) Read(b []byte) (int, error) {
	r.waits <- struct{}{}
	<-r.goOn
	return copy(b, "more"), nil
}

// Close does not wait for a blocked reader, and aborts the transaction.
func TestCloseDoesNotWaitForAReader(t *testing.T) {
	t.Parallel()
	s, dir := tempBlobs(t, filestorage.Options{})
	r := waitingReader{make(chan struct{}), make(chan struct{})}
	done := make(chan error)
	txn := begin(t, s, storage.Meta{})
	go func() {
		done <- storage.StoreBlob(t.Context(), txn, 1, 0, []byte(blobRecord), r)
	}()
	<-r.waits
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	close(r.goOn)
	if err := <-done; !errors.Is(err, storage.ErrClosed) {
		t.Errorf("StoreBlob returned %v", err)
	}
	if got := filesIn(t, dir); len(got) != 1 {
		t.Errorf("there are %q", got)
	}
}

func mover(t *testing.T, txn storage.Txn) filestorage.BlobMover {
	t.Helper()
	m, ok := txn.(filestorage.BlobMover)
	if !ok {
		t.Fatal("the transaction is no BlobMover")
	}
	return m
}

func TestAFileIsMovedIntoTheBlobDirectory(t *testing.T) {
	t.Parallel()
	s, _ := tempBlobs(t, filestorage.Options{})
	path := filepath.Join(t.TempDir(), "upload")
	write(t, path, []byte("moved"))
	before, err := os.Stat(path)
	if err != nil {
		t.Fatal(err)
	}
	tid := commit(t, s, storage.Meta{}, func(txn storage.Txn) error {
		return mover(t, txn).MoveBlob(t.Context(), 1, 0, []byte(blobRecord), path)
	})
	wantBlob(t, s, 1, tid, "moved")
	if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("the file is still there: %v", err)
	}
	name, err := s.BlobPath(t.Context(), 1, tid)
	if err != nil {
		t.Fatal(err)
	}
	after, err := os.Stat(name)
	if err != nil || !os.SameFile(before, after) || after.Mode().Perm() != 0o444 {
		t.Errorf("%v, %v: not the same file, read-only", after, err)
	}
}

func TestRejectedBlobFileIsNotMoved(t *testing.T) {
	t.Parallel()
	s, dir := tempBlobs(t, filestorage.Options{})
	folder := t.TempDir()
	path := filepath.Join(folder, "upload")
	write(t, path, []byte("stays"))
	txn := mover(t, begin(t, s, storage.Meta{}))
	for _, wrong := range []struct{ data, path string }{{"", path}, {blobRecord, folder}} {
		err := txn.MoveBlob(t.Context(), 1, 0, []byte(wrong.data), wrong.path)
		wantErr[*storage.InvalidError](t, err)
	}
	broken := errors.New("broken disk")
	filestorage.SetBlobSync(s, func(f *os.File) error {
		if info, err := f.Stat(); err == nil && info.Mode().IsRegular() {
			return broken
		}
		return f.Sync()
	})
	if err := txn.MoveBlob(t.Context(), 1, 0, []byte(blobRecord), path); !errors.Is(err, broken) {
		t.Errorf("MoveBlob returned %v", err)
	}
	mustAbort(t, txn)
	if err := txn.MoveBlob(t.Context(), 1, 0, []byte(blobRecord), path); err != nil {
		wantErr[*storage.TxnStateError](t, err)
	}
	info, err := os.Stat(path)
	if err != nil || info.Mode().Perm()&0o200 == 0 {
		t.Errorf("%v, %v", info, err)
	}
	if got := filesIn(t, dir); len(got) != 1 {
		t.Errorf("there are %q", got)
	}
}

func take(t *testing.T, s *filestorage.Storage, oid storage.OID, content string) storage.TakenBlob {
	t.Helper()
	all, err := s.TakeBlobs(t.Context(), []storage.NewBlob{{OID: oid, Bytes: io.NewSectionReader(strings.NewReader(content), 0, int64(len(content)))}})
	if err != nil {
		t.Fatal(err)
	}
	return all[0]
}

// The storage that took a blob stores it without copying. Any other storage reads it.
func TestATakenBlobIsStored(t *testing.T) {
	t.Parallel()
	s, dir := tempBlobs(t, filestorage.Options{})
	other, _ := tempBlobs(t, filestorage.Options{})
	taken := take(t, s, 1, "content")
	var tids []storage.TID
	for _, s := range []*filestorage.Storage{s, other, s} {
		tid := commit(t, s, storage.Meta{}, func(txn storage.Txn) error {
			blob, err := taken.Open(t.Context())
			if err != nil {
				return err
			}
			defer blob.Close()
			return storage.StoreBlob(t.Context(), txn, 1, serialOf(t, s, 1), []byte(blobRecord), blob)
		})
		if got, err := readAll(s.OpenBlob(t.Context(), 1, tid)); got != "content" || err != nil {
			t.Errorf("the blob is %q, %v", got, err)
		}
		tids = append(tids, tid)
	}
	one, err := s.BlobPath(t.Context(), 1, tids[0])
	if err != nil {
		t.Fatal(err)
	}
	two, err := s.BlobPath(t.Context(), 1, tids[2])
	if err != nil {
		t.Fatal(err)
	}
	if a, b := stat(t, one), stat(t, two); !os.SameFile(a, b) || a.Mode().Perm()&0o222 != 0 {
		t.Errorf("the blob was copied, or can be written to: %v, %v", a.Mode(), b.Mode())
	}
	taken.Release()
	if left := filesIn(t, filepath.Join(dir, "tmp")); len(left) > 0 {
		t.Errorf("%q are left", left)
	}
}

func stat(t *testing.T, path string) os.FileInfo {
	t.Helper()
	info, err := os.Stat(path)
	if err != nil {
		t.Fatal(err)
	}
	return info
}

// A taken blob that is never stored is removed on release, or at the next start.
func TestStagedBlobThatIsNeverStoredIsRemoved(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "Data.fs")
	s := openBlobs(t, path, filestorage.Options{})
	want := filesIn(t, path+".blobs")
	take(t, s, 1, "released").Release()
	if diff := cmp.Diff(filesIn(t, path+".blobs"), want); diff != "" {
		t.Error(diff)
	}
	take(t, s, 1, "left by a crash")
	crashed := filepath.Join(t.TempDir(), "Data.fs")
	if err := os.CopyFS(crashed+".blobs", os.DirFS(path+".blobs")); err != nil {
		t.Fatal(err)
	}
	if left := filesIn(t, crashed+".blobs"); len(left) != len(want)+1 {
		t.Errorf("a crash leaves %q", left)
	}
	openBlobs(t, crashed, filestorage.Options{})
	if diff := cmp.Diff(filesIn(t, crashed+".blobs"), want); diff != "" {
		t.Error(diff)
	}
}

func TestBlobsBehindALinkToAnotherFileSystem(t *testing.T) {
	t.Parallel()
	s, dir := tempBlobs(t, filestorage.Options{})
	other := testutil.MemoryDir(t)
	if err := os.Symlink(other, filepath.Join(dir, "0x00")); err != nil {
		t.Fatal(err)
	}
	put(t, s, 0, "root")
	first := putBlob(t, s, 1, "first")
	undone := undoTxn(t, s, putBlob(t, s, 1, "second"))
	wantBlob(t, s, 1, undone, "first")

	taken := take(t, s, 2, "taken")
	upload := filepath.Join(dir, "tmp", "upload")
	write(t, upload, []byte("moved"))
	last := commit(t, s, storage.Meta{}, func(txn storage.Txn) error {
		r, err := taken.Open(t.Context())
		if err != nil {
			return err
		}
		return errors.Join(
			storage.StoreBlob(t.Context(), txn, 2, 0, []byte(blobRecord), r), r.Close(),
			mover(t, txn).MoveBlob(t.Context(), 3, 0, []byte(blobRecord), upload))
	})
	taken.Release()
	wantBlob(t, s, 2, last, "taken")
	wantBlob(t, s, 3, last, "moved")

	stamp, err := s.BlobStamp(t.Context(), 3, last)
	if err != nil {
		t.Fatal(err)
	}
	repair, err := s.StageBlob(t.Context(), 3, last, blobSum(t, "repaired"), strings.NewReader("repaired"))
	if err != nil {
		t.Fatal(err)
	}
	if kept, err := repair.Place(t.Context(), stamp); err != nil || string(read(t, kept)) != "moved" {
		t.Fatalf("Place = %q, %v", kept, err)
	}
	if err := s.TruncateAfter(t.Context(), last, putBlob(t, s, 4, "cut off")); err != nil {
		t.Fatal(err)
	}

	// A crash left one temporary file; another one belongs to an open transaction.
	write(t, filepath.Join(dir, filepath.Dir(bushyPath(1, first)), "raidstorage-1234.tmp"), nil)
	next := commit(t, s, storage.Meta{}, func(txn storage.Txn) error {
		err := storage.StoreBlob(t.Context(), txn, 5, 0, []byte(blobRecord), strings.NewReader("staged"))
		pack(t, s, last, false)
		return err
	})
	wantBlob(t, s, 1, undone, "first")
	wantBlob(t, s, 3, last, "repaired")
	wantBlob(t, s, 5, next, "staged")
	if files := filesIn(t, other); len(files) != 4 {
		t.Errorf("after the pack there are %q, want 4 blobs", files)
	}
}

func TestTheTemporaryBlobDirectoryIsRecreated(t *testing.T) {
	t.Parallel()
	s, dir := tempBlobs(t, filestorage.Options{})
	temp := filepath.Join(dir, "tmp")
	putBlob(t, s, 1, "one")
	remove(t, temp)
	last := putBlob(t, s, 1, "two")
	wantBlob(t, s, 1, last, "two")
	remove(t, temp)
	take(t, s, 2, "taken").Release()
	remove(t, temp)
	pack(t, s, last, false)

	// A missing directory looks like an unmounted disk, and nothing may be written to a mount
	// point.
	rename(t, dir, dir+".away")
	mkdir(t, dir)
	err := storage.StoreBlob(t.Context(), begin(t, s, storage.Meta{}), 3, 0, []byte(blobRecord), strings.NewReader("three"))
	if err == nil {
		t.Error("a blob was stored beneath the mount point")
	}
	remove(t, dir)
	rename(t, dir+".away", dir)
	if err := s.Close(); err != nil {
		t.Errorf("Close: %v", err)
	}
}
