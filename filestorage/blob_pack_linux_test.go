package filestorage_test

import (
	"log/slog"
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
)

// The pack of a staging server with production's `blob-dir` must keep production's blobs (rule K10).
func TestAPackKeepsTheBlobsOfAnotherOpenStorage(t *testing.T) {
	t.Parallel()
	production, dir := tempBlobs(t, filestorage.Options{})
	old, copied := putBlob(t, production, 1, "old"), putBlob(t, production, 1, "copied")
	path := filepath.Join(t.TempDir(), "Data.fs")
	write(t, path, read(t, production.Name()))
	newer := putBlob(t, production, 2, "newer")
	warned := false
	log := slog.New(slog.NewTextHandler(&onLog{"another storage", func() { warned = true }}, nil))
	staging := openFor(t, path, filestorage.Options{BlobDir: dir, Logger: log})
	pack(t, staging, put(t, staging, 0, "an edit"), false)
	wantBlob(t, production, 1, old, "old")
	wantBlob(t, production, 1, copied, "copied")
	wantBlob(t, production, 2, newer, "newer")
	wantOrphans(t, staging, dir, 2) // old and newer
	if usage, err := staging.Room(t.Context(), false); err != nil || usage.PackWarningIsRoutine {
		t.Errorf("the blobs of another writer count as routine: %v", err)
	}
	if err := staging.Close(); err != nil || !warned {
		t.Fatalf("warned: %v; close: %v", warned, err)
	}
	openBlobs(t, production.Name(), filestorage.Options{ReadOnly: true})
	pack(t, production, newer, false)
	if n := countBlobs(t, dir); n != 2 {
		t.Errorf("the only writer has left %d blobs, want 2", n)
	}
}

// A forced start or a restore of that staging server truncates its file.
func TestATruncationKeepsTheBlobsOfAnotherOpenStorage(t *testing.T) {
	t.Parallel()
	production, dir := tempBlobs(t, filestorage.Options{})
	first, second := putBlob(t, production, 1, "first"), putBlob(t, production, 2, "second")
	path := filepath.Join(t.TempDir(), "Data.fs")
	write(t, path, read(t, production.Name()))
	staging := openFor(t, path, filestorage.Options{BlobDir: dir})
	if err := staging.TruncateAfter(t.Context(), first, second); err != nil {
		t.Fatal(err)
	}
	wantBlob(t, production, 2, second, "second")
	wantBlob(t, openFor(t, path+".tr0", filestorage.Options{BlobDir: path + ".tr0.blobs", ReadOnly: true}), 2, second, "second")
}
