package zeoclient_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoclient"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// sharingServer serves a file storage with blobs, and returns the options for sharing its blob
// directory.
func sharingServer(t testing.TB, layout string) (zeoclient.Options, string) {
	t.Helper()
	dir := t.TempDir()
	blobs := filepath.Join(dir, "blobs")
	if layout != "" {
		if err := errors.Join(os.Mkdir(blobs, 0o777), os.WriteFile(filepath.Join(blobs, ".layout"), []byte(layout), 0o666)); err != nil {
			t.Fatal(err)
		}
	}
	s, err := filestorage.Open(t.Context(), filepath.Join(dir, "Data.fs"), filestorage.Options{BlobDir: blobs})
	if err != nil {
		t.Fatal(err)
	}
	server, err := zeoserver.New(zeoserver.Config{Storages: map[string]storage.Storage{"1": s}})
	if err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	served := make(chan error, 1)
	go func() { served <- server.Serve(l) }()
	t.Cleanup(func() {
		if err := errors.Join(server.Close(), <-served, s.Close()); err != nil {
			t.Error(err)
		}
	})
	return zeoclient.Options{Addresses: []string{l.Addr().String()}, TempDir: t.TempDir(), SharedBlobDir: blobs}, blobs
}

// openClosing opens a storage that is closed when the test ends.
func openClosing(t testing.TB, opts zeoclient.Options) *zeoclient.Storage {
	t.Helper()
	s, err := zeoclient.Open(t.Context(), opts)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	})
	return s
}

// blobFiles lists the files in a blob directory.
func blobFiles(t testing.TB, dir string) (names []string) {
	t.Helper()
	if err := filepath.WalkDir(dir, func(path string, e os.DirEntry, err error) error {
		if err == nil && !e.IsDir() && !strings.HasPrefix(e.Name(), ".") {
			rel, _ := filepath.Rel(dir, path)
			names = append(names, filepath.ToSlash(rel))
		}
		return err
	}); err != nil {
		t.Fatal(err)
	}
	return names
}

func storeBlob(ctx context.Context, txn storage.Txn, oid storage.OID, content string) error {
	return storage.StoreBlob(ctx, txn, oid, 0, []byte("\x80\x03cZODB.blob\nBlob\n.\x80\x03N."), strings.NewReader(content))
}

// Blobs are written to and read from the server's directory, and uncommitted transactions leave no
// files.
func TestBlobsOfASharedDirectory(t *testing.T) {
	t.Parallel()
	for _, layout := range []string{"", blobdir.Bushy, blobdir.Lawn} {
		opts, dir := sharingServer(t, layout)
		s := openClosing(t, opts)
		ctx := t.Context()
		tid := storagetest.Transact(t, s, storage.Meta{}, func(txn storage.Txn) error {
			return errors.Join(storeBlob(ctx, txn, 7, "replaced"), storeBlob(ctx, txn, 7, "content"), storeBlob(ctx, txn, 8, ""))
		})
		if layout == "" {
			layout = blobdir.Bushy
		}
		want := []string{filepath.ToSlash(blobdir.File(layout, 7, tid)), filepath.ToSlash(blobdir.File(layout, 8, tid))}
		if got := blobFiles(t, dir); strings.Join(got, " ") != strings.Join(want, " ") {
			t.Errorf("%s: the directory has %v, want %v", layout, got, want)
		}
		for oid, want := range map[storage.OID]string{7: "content", 8: ""} {
			r, err := s.OpenBlob(ctx, oid, tid)
			if err != nil {
				t.Fatal(err)
			}
			if f, ok := r.(*os.File); !ok || !strings.HasPrefix(f.Name(), dir) {
				t.Errorf("%s: the blob is read from %v", layout, r)
			}
			got, err := io.ReadAll(r)
			if err = errors.Join(err, r.Close()); err != nil || string(got) != want {
				t.Errorf("%s: the blob of %v is %q, %v", layout, oid, got, err)
			}
		}
		if _, err := s.OpenBlob(ctx, 9, tid); storage.Classify(err) != storage.ClassAnswer {
			t.Errorf("%s: a blob that is not there: %v", layout, err)
		}
		for _, vote := range []bool{false, true} {
			txn, err := s.Begin(ctx, storage.Meta{})
			if err == nil {
				err = storeBlob(ctx, txn, 9, "aborted")
			}
			if err == nil && vote {
				_, err = txn.Vote(ctx)
			}
			if err = errors.Join(err, txn.Abort(ctx)); err != nil {
				t.Fatal(err)
			}
		}
		// An abort is asynchronous. The next vote waits for it, except for its removal of temporary files.
		txn, err := s.Begin(ctx, storage.Meta{})
		if err == nil {
			_, err = txn.Vote(ctx)
		}
		if err != nil {
			t.Fatal(err)
		}
		testutil.Eventually(t, time.Minute, time.Millisecond, layout+": the removal of aborted blobs", func() bool {
			return slices.Equal(blobFiles(t, dir), want)
		})
		if err := txn.Abort(ctx); err != nil {
			t.Error(err)
		}
	}
}

func TestABlobThatCannotBeReadLeavesNothing(t *testing.T) {
	t.Parallel()
	opts, dir := sharingServer(t, "")
	s := openClosing(t, opts)
	txn, err := s.Begin(t.Context(), storage.Meta{})
	if err != nil {
		t.Fatal(err)
	}
	bad := errors.New("bad")
	err = storage.StoreBlob(t.Context(), txn, 1, 0, []byte("x"), io.MultiReader(strings.NewReader("half"), failingReader{bad}))
	if !errors.Is(err, bad) {
		t.Errorf("got %v", err)
	}
	if err := txn.Abort(t.Context()); err != nil {
		t.Error(err)
	}
	if got := blobFiles(t, dir); len(got) > 0 {
		t.Errorf("there are %v", got)
	}
}

type failingReader struct{ err error }

func (r failingReader) Read([]byte) (int, error) { return 0, r.err }

// The error states the reason and counts as a backend failure, so that a mirror continues without
// the backend and retries.
func TestDirectoriesThatCannotBeShared(t *testing.T) {
	t.Parallel()
	opts, dir := sharingServer(t, "")
	elsewhere := t.TempDir()
	file := filepath.Join(elsewhere, "file")
	odd := filepath.Join(elsewhere, "odd")
	empty := filepath.Join(elsewhere, "empty")
	if err := errors.Join(os.WriteFile(file, nil, 0o600), os.Mkdir(empty, 0o700), os.Mkdir(odd, 0o700),
		os.WriteFile(filepath.Join(odd, ".layout"), bytes.Repeat([]byte("lawn"), 9), 0o600)); err != nil {
		t.Fatal(err)
	}
	refused := func(what string, err error) {
		t.Helper()
		if _, ok := errors.AsType[*zeoclient.BlobDirError](err); !ok || storage.Classify(err) != storage.ClassFailure {
			t.Errorf("%s: %v", what, err)
		}
	}
	for what, path := range map[string]string{
		"missing": filepath.Join(elsewhere, "missing"), "a file": file, "without a layout": empty, "of another layout": odd,
	} {
		bad := opts
		bad.SharedBlobDir = path
		s, err := zeoclient.Open(t.Context(), bad)
		if err == nil {
			_ = s.Close()
		}
		refused(what, err)
	}
	s := openClosing(t, opts)
	ctx := t.Context()
	tid := storagetest.Transact(t, s, storage.Meta{}, func(txn storage.Txn) error { return storeBlob(ctx, txn, 7, "content") })
	// The blob's path is not a regular file.
	path := filepath.Join(dir, blobdir.File(blobdir.Bushy, 7, tid))
	if err := errors.Join(os.Remove(path), os.Mkdir(path, 0o700)); err != nil {
		t.Fatal(err)
	}
	_, err := s.OpenBlob(ctx, 7, tid)
	refused("a directory in the place of a blob", err)
	// The directory's disk disappears.
	if err := os.Rename(dir, dir+"-gone"); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { // the server needs the directory too
		if err := os.Rename(dir+"-gone", dir); err != nil {
			t.Error(err)
		}
	})
	_, err = s.OpenBlob(ctx, 7, tid)
	refused("reading when it is gone", err)
	txn, err := s.Begin(ctx, storage.Meta{})
	if err != nil {
		t.Fatal(err)
	}
	refused("storing when it is gone", storeBlob(ctx, txn, 8, "x"))
	if err := txn.Abort(ctx); err != nil {
		t.Error(err)
	}
	if _, err := os.Lstat(dir); !os.IsNotExist(err) {
		t.Errorf("the directory was made again: %v", err)
	}
}

// Blobs for ZEO servers are spooled in a local temporary directory. If that is full or missing, the
// servers must not be degraded.
func TestLocalSpoolFailureDegradesNoServer(t *testing.T) {
	t.Parallel()
	temp := filepath.Join(t.TempDir(), "temp")
	if err := os.Mkdir(temp, 0o700); err != nil {
		t.Fatal(err)
	}
	cfg := raidstorage.Config{StateDir: t.TempDir(), TempDir: t.TempDir(), AutoRecover: raidstorage.AutoRecoverOff}
	for _, name := range []string{"1", "2"} {
		opts := startZeoserver(t, false)
		opts.TempDir = temp
		cfg.Backends = append(cfg.Backends, storage.Backend{Name: name, Open: func(ctx context.Context) (storage.Storage, error) {
			return zeoclient.Open(ctx, opts)
		}})
	}
	m, err := raidstorage.Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	const record = "\x80\x03cZODB.blob\nBlob\n.\x80\x03N."
	store := func(oid storage.OID) (storage.TID, error) {
		txn, err := m.Begin(t.Context(), storage.Meta{})
		if err != nil {
			return 0, err
		}
		defer txn.Abort(t.Context())
		for n := range storage.OID(2) { // servers receive the last blob before the vote
			if err := storage.StoreBlob(t.Context(), txn, oid+n, 0, []byte(record), strings.NewReader("content")); err != nil {
				return 0, err
			}
		}
		if _, err := txn.Vote(t.Context()); err != nil {
			return 0, err
		}
		return txn.Finish(t.Context())
	}
	tid, err := store(1)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.Remove(temp); err != nil {
		t.Fatal(err)
	}
	if _, err := m.OpenBlob(t.Context(), 1, tid); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("opening the blob: %v", err)
	}
	if _, err := store(10); err != nil { // the clients read the mirror's spool
		t.Errorf("storing another one: %v", err)
	}
	if s := m.Status(); s.Condition != raidstorage.Optimal {
		t.Errorf("the mirror is %v: %s", s.Condition, s.Reason)
	}
	if err := os.Mkdir(temp, 0o700); err != nil {
		t.Fatal(err)
	}
	blob, err := m.OpenBlob(t.Context(), 1, tid)
	if err != nil {
		t.Fatal(err)
	}
	defer blob.Close()
	if got, err := io.ReadAll(blob); string(got) != "content" || err != nil {
		t.Errorf("the blob is %q, %v", got, err)
	}
	storagetest.Commit(t, m, map[storage.OID]string{20: storagetest.Pickled("goes on")})
}
