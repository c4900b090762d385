//go:build interop

package s3_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/replica/logcopy"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

func newDatabase(t *testing.T) storage.Storage {
	dir := t.TempDir()
	db, err := filestorage.Open(t.Context(), filepath.Join(dir, "Data.fs"), filestorage.Options{BlobDir: filepath.Join(dir, "blobs")})
	testutil.Must(t, err)
	t.Cleanup(func() { db.Close() })
	return db
}

func commitBlob(t *testing.T, db storage.Storage, oid storage.OID, text string) storage.TID {
	const blobRecord = "\x80\x03cZODB.blob\nBlob\nq\x00.\x80\x03N."
	tid, err := storage.Update(t.Context(), db, storage.Meta{}, func(txn storage.Txn) error {
		return storage.StoreBlob(t.Context(), txn, oid, 0, []byte(blobRecord), strings.NewReader(text))
	})
	testutil.Must(t, err)
	return tid
}

// expectRestore checks that the archive's latest state has the records and blobs of db.
func expectRestore(t *testing.T, a *archive.Archive, db storage.Storage) {
	t.Helper()
	point, err := a.Resolve(t.Context(), archive.Target{})
	testutil.Must(t, err)
	var logs [2][]string
	for i, log := range []func(func(*storage.Transaction, error) bool){point.Iterate(t.Context(), 0, storage.MaxTID), db.Iterate(t.Context(), 0, storage.MaxTID)} {
		for txn, err := range log {
			testutil.Must(t, err)
			for record, err := range txn.Records {
				testutil.Must(t, err)
				blob, err := record.OpenBlob(t.Context())
				testutil.Must(t, err)
				data, err := io.ReadAll(blob)
				testutil.Must(t, err)
				blob.Close()
				logs[i] = append(logs[i], fmt.Sprintf("%v %v %q %q", record.TID, record.OID, record.Data, data))
			}
		}
	}
	if !slices.Equal(logs[0], logs[1]) {
		t.Errorf("restored %q, want %q", logs[0], logs[1])
	}
}

func TestEncryptedBackupToS3(t *testing.T) {
	forEachServer(t, func(t *testing.T, s *server) {
		ctx, store, db := t.Context(), open(t, s.config()), newDatabase(t)
		key, _, err := archive.GenerateKey()
		testutil.Must(t, err)
		opts := archive.Options{Key: key, TempDir: t.TempDir()}
		a, err := archive.Init(ctx, store, opts)
		testutil.Must(t, err)
		archiver, err := archive.NewArchiver(store, archive.Config{Options: opts, Interval: 10 * time.Millisecond})
		testutil.Must(t, err)
		first := commitBlob(t, db, 0, "confidential 1")

		running, cancel := context.WithCancel(ctx)
		var group sync.WaitGroup
		stop := func() { cancel(); group.Wait() }
		defer stop()
		group.Go(func() { archiver.Run(running, archive.Source{Storage: db, ID: "old"}) })
		eventually(t, "the base is verified", func() bool { return !archiver.Status().Verified.IsZero() })

		s.kill()
		commitBlob(t, db, 1, "confidential 2")
		eventually(t, "the outage is reported", func() bool { return strings.Contains(archiver.Status().LastError, s.address) })
		tid := commitBlob(t, db, 2, "confidential 3")
		s.start()
		eventually(t, "the backlog is archived", func() bool { return archiver.Status().Archived == tid })
		stop()
		expectRestore(t, a, db)
		testutil.Must(t, fs.WalkDir(os.DirFS(s.dir), "bucket/site", func(name string, _ fs.DirEntry, err error) error {
			if data, _ := os.ReadFile(filepath.Join(s.dir, name)); bytes.Contains(data, []byte("confidential")) {
				t.Errorf("%s is not encrypted", name)
			}
			return err
		}))

		// An earlier state takes the archive over, so that the first timeline can expire. The
		// store's timestamps may have whole seconds, which must separate the two.
		var newest time.Time
		for o, err := range store.List(ctx, "") {
			testutil.Must(t, err)
			if o.Modified.After(newest) {
				newest = o.Modified
			}
		}
		eventually(t, "the clock has advanced", func() bool { return time.Since(newest) > 1100*time.Millisecond })
		earlier := newDatabase(t)
		for txn, err := range db.Iterate(ctx, first, first) {
			testutil.Must(t, err)
			_, err = logcopy.NewWriter(earlier, false).Append(ctx, txn, 0)
			testutil.Must(t, err)
		}
		db = earlier
		testutil.Must(t, a.Adopt(ctx, "new"))
		archiver, err = archive.NewArchiver(store, archive.Config{Options: opts})
		testutil.Must(t, err)
		testutil.Must(t, archiver.Sync(ctx, archive.Source{Storage: db, ID: "new"}))
		eventually(t, "the old blobs have expired", func() bool {
			_, err := a.Verify(ctx, archive.VerifyOptions{Full: true, Source: db})
			testutil.Must(t, err)
			_, err = a.Expire(ctx, archive.ExpireOptions{Retention: time.Millisecond})
			testutil.Must(t, err)
			blobs, err := list(ctx, store, "blobs/")
			testutil.Must(t, err)
			return len(blobs) == 1
		})
		expectRestore(t, a, db)
	})
}
