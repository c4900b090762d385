package transfer

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/cmd/zeoraid/internal/location"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/blobdir"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func file(dir, name string) location.Location {
	return location.Location{Target: filepath.Join(dir, name+".fs"), Options: location.Options{BlobDir: filepath.Join(dir, name)}}
}

func create(t *testing.T, l location.Location) *filestorage.Storage {
	s, err := filestorage.Open(t.Context(), l.Target, filestorage.Options{BlobDir: l.BlobDir})
	check(t, err)
	t.Cleanup(func() { s.Close() })
	return s
}

func newJob(source, dest location.Location) Job {
	return Job{Source: source, Dest: dest, Progress: func(Result) {}, Warn: func(string) {}}
}

func wantRefused(t *testing.T, job Job, text string) {
	t.Helper()
	if _, err := Run(t.Context(), job); !is[*location.Refusal](err) || !strings.Contains(err.Error(), text) || exists(job.Dest.Target) {
		t.Fatalf("error = %v, want a refusal with %q and no file", err, text)
	}
}

// An operator interrupts a restore, and repeats it with an earlier time. The partial file lacks a
// revision that was current then, because the newest base is packed.
func TestInterruptedRestoreIsNotContinuedFromAnotherBase(t *testing.T) {
	dir := t.TempDir()
	db, store := create(t, file(dir, "db")), archive.Dir(filepath.Join(dir, "archive"))
	_, err := archive.Init(t.Context(), store, archive.Options{})
	check(t, err)
	ar, err := archive.NewArchiver(store, archive.Config{})
	check(t, err)
	commit := func(oid storage.OID, text string) storage.TID {
		return storagetest.Commit(t, db, map[storage.OID]string{oid: storagetest.Pickled(text)})
	}
	commit(1, "current at the earlier time")
	commit(0, "root")
	earlier := commit(2, "other")
	check(t, ar.Sync(t.Context(), archive.Source{Storage: db, ID: "site"}))
	check(t, db.Pack(t.Context(), storage.PackOptions{Through: commit(1, "replaced")}))
	check(t, ar.Sync(t.Context(), archive.Source{Storage: db, ID: "site"}))

	latest := newJob(location.Location{Kind: location.Archive, Target: store.Name()}, file(dir, "restored"))
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	latest.Progress = func(Result) { interrupt() }
	if r, err := Run(ctx, latest); r.Partial == "" {
		t.Fatalf("the interrupted restore returned %+v, %v", r, err)
	}
	past := latest
	past.At = earlier
	wantRefused(t, past, "was packed to")
	_, err = Run(t.Context(), latest)
	check(t, err)
	if left, _ := filepath.Glob(latest.Dest.Target + ".partial*"); len(left) > 0 {
		t.Errorf("the restore has left %q", left)
	}
}

func TestCopyThatDiffersIsNotPublishedByTheNextAttempt(t *testing.T) {
	dir := t.TempDir()
	job := newJob(file(dir, "db"), file(dir, "copy"))
	tid := storagetest.Transact(t, create(t, job.Source), storage.Meta{}, func(txn storage.Txn) error {
		return storage.StoreBlob(t.Context(), txn, 0, 0, []byte("cZODB.blob\nBlob\nq\x00.N."), strings.NewReader("intact"))
	})
	job.Progress = func(r Result) {
		if blob := filepath.Join(job.Dest.BlobDir, blobdir.File(blobdir.Bushy, 0, tid)); !r.Comparing {
			check(t, errors.Join(os.Remove(blob), os.WriteFile(blob, []byte("broken"), 0o600)))
		}
	}
	if _, err := Run(t.Context(), job); !errors.Is(err, ErrDiffers) {
		t.Fatalf("error = %v, want %v", err, ErrDiffers)
	}
	wantRefused(t, job, "failed its comparison")

	check(t, errors.Join(os.Remove(job.Dest.Target+".partial"), os.RemoveAll(job.Dest.BlobDir)))
	job.Progress = func(Result) {}
	_, err := Run(t.Context(), job)
	check(t, err)
}
