package transfer

import (
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoserver"
)

func file(dir, name string) location.Location {
	return location.Location{Target: filepath.Join(dir, name+".fs"), Options: location.Options{BlobDir: filepath.Join(dir, name)}}
}

func create(t *testing.T, l location.Location) *filestorage.Storage {
	s, err := filestorage.Open(t.Context(), l.Target, filestorage.Options{BlobDir: l.BlobDir})
	testutil.Must(t, err)
	t.Cleanup(func() { s.Close() })
	return s
}

func newJob(source, dest location.Location) Job {
	return Job{Source: source, Dest: dest, Progress: func(Result) {}, Warn: func(string) {}}
}

func wantRefused(t *testing.T, job Job, text string) {
	t.Helper()
	_, err := Run(t.Context(), job)
	if !errtype.Is[*location.Refusal](err) || !strings.Contains(err.Error(), text) || osfile.Exists(job.Dest.Target) {
		t.Fatalf("error = %v, want a refusal with %q and no file", err, text)
	}
}

// twoBases returns an archive whose newest base is packed, and a time before that pack. The base
// lacks a revision of object 1 that was current then.
func twoBases(t *testing.T, dir string) (_ location.Location, earlier storage.TID) {
	db, store := create(t, file(dir, "db")), archive.Dir(filepath.Join(dir, "archive"))
	_, err := archive.Init(t.Context(), store, archive.Options{})
	testutil.Must(t, err)
	ar, err := archive.NewArchiver(store, archive.Config{})
	testutil.Must(t, err)
	commit := func(oid storage.OID, text string) storage.TID {
		return storagetest.Commit(t, db, map[storage.OID]string{oid: storagetest.Pickled(text)})
	}
	commit(1, "current at the earlier time")
	commit(0, "root")
	earlier = commit(2, "other")
	testutil.Must(t, ar.Sync(t.Context(), archive.Source{Storage: db, ID: "site"}))
	testutil.Must(t, db.Pack(t.Context(), storage.PackOptions{Through: commit(1, "replaced")}))
	testutil.Must(t, ar.Sync(t.Context(), archive.Source{Storage: db, ID: "site"}))
	return location.Location{Kind: location.Archive, Target: store.Name()}, earlier
}

// interrupt runs job until it has copied one transaction.
func interrupt(t *testing.T, job Job) Result {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	job.Progress = func(Result) { cancel() }
	r, err := Run(ctx, job)
	if err == nil || r.Transactions != 1 {
		t.Fatalf("the interrupted copy returned %+v, %v", r, err)
	}
	return r
}

// serve returns a ZEO server for s.
func serve(t *testing.T, s storage.Storage) location.Location {
	server, err := zeoserver.New(zeoserver.Config{Storages: map[string]storage.Storage{"1": s}})
	testutil.Must(t, err)
	t.Cleanup(func() { server.Close() })
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	testutil.Must(t, err)
	go server.Serve(listener)
	l, err := location.Parse(listener.Addr().String(), location.Options{})
	testutil.Must(t, err)
	return l
}

func TestInterruptedCopyToAServerIsNotContinuedFromAnotherBase(t *testing.T) {
	dir := t.TempDir()
	source, earlier := twoBases(t, dir)
	dest := create(t, file(dir, "dest"))
	latest := newJob(source, serve(t, dest))
	interrupt(t, latest)
	past := latest
	past.At.TID = earlier
	if r, err := Run(t.Context(), past); !errtype.Is[*location.Refusal](err) || !strings.Contains(err.Error(), "lacks revisions") || r.Transactions != 0 {
		t.Fatalf("the copy to an earlier time returned %+v, %v", r, err)
	}
	_, err := Run(t.Context(), latest)
	testutil.Must(t, err)
	// Otherwise the server would offer the earlier state, without object 1.
	if _, packed, err := compare.FirstFrom(t.Context(), dest, earlier, earlier); err != nil || !packed {
		t.Errorf("the copy was continued from the unpacked base: %v", err)
	}

	past.Dest = serve(t, create(t, file(dir, "other")))
	interrupt(t, past)
	_, err = Run(t.Context(), past)
	testutil.Must(t, err)
}

func TestResumedCopyComparesWhatWasCopiedEarlier(t *testing.T) {
	for _, name := range []string{"file lost", "file changed", "server lost", "server changed"} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			job := newJob(file(dir, "db"), file(dir, "copy"))
			db, blobDir := create(t, job.Source), job.Dest.BlobDir
			tid := storagetest.Transact(t, db, storage.Meta{}, func(txn storage.Txn) error {
				return storage.StoreBlob(t.Context(), txn, 1, 0, []byte("cZODB.blob\nBlob\nq\x00.N."), strings.NewReader("intact"))
			})
			storagetest.Commit(t, db, map[storage.OID]string{0: storagetest.Pickled("root", 1)})
			if strings.HasPrefix(name, "server") {
				job.Dest = serve(t, create(t, job.Dest))
			}
			interrupt(t, job)
			blob := filepath.Join(blobDir, blobdir.File(blobdir.Bushy, 1, tid))
			testutil.Must(t, os.Remove(blob))
			var want error
			missing := int64(1)
			if strings.HasSuffix(name, "changed") {
				testutil.Must(t, os.WriteFile(blob, []byte("broken"), 0o600))
				want, missing = ErrDiffers, 0
			}
			if name == "server changed" { // a server with checksums would refuse the blob
				testutil.Must(t, os.Truncate(filepath.Join(dir, "copy.fs"+blobdir.SumsSuffix), 0))
			}
			if name == "file lost" { // it is copied again
				missing = 0
			}
			job.MissingBlob = func(storage.OID, storage.TID) {}
			if r, err := Run(t.Context(), job); !errors.Is(err, want) || r.MissingBlobs != missing {
				t.Errorf("the resumed copy returned %+v, %v; want %d missing blobs and %v", r, err, missing, want)
			}
			if got, err := os.ReadFile(blob); name == "file lost" && string(got) != "intact" {
				t.Errorf("the blob is %q, %v", got, err)
			}
		})
	}
}

// An operator interrupts a restore, and repeats it with an earlier time.
func TestInterruptedRestoreIsNotContinuedFromAnotherBase(t *testing.T) {
	dir := t.TempDir()
	source, earlier := twoBases(t, dir)
	latest := newJob(source, file(dir, "restored"))
	if r := interrupt(t, latest); r.Partial == "" {
		t.Fatalf("the interrupted restore returned %+v", r)
	}
	past := latest
	past.At.TID = earlier
	wantRefused(t, past, "was packed to")
	_, err := Run(t.Context(), latest)
	testutil.Must(t, err)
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
			testutil.Must(t, errors.Join(os.Remove(blob), os.WriteFile(blob, []byte("broken"), 0o600)))
		}
	}
	if _, err := Run(t.Context(), job); !errors.Is(err, ErrDiffers) {
		t.Fatalf("error = %v, want %v", err, ErrDiffers)
	}
	wantRefused(t, job, "failed its comparison")

	testutil.Must(t, errors.Join(os.Remove(job.Dest.Target+".partial"), os.RemoveAll(job.Dest.BlobDir)))
	job.Progress = func(Result) {}
	_, err := Run(t.Context(), job)
	testutil.Must(t, err)
}

func TestRepeatedCopyAcceptsAPackOfEitherSide(t *testing.T) {
	for _, name := range []string{"source", "destination"} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			db, dest := create(t, file(dir, "db")), create(t, file(dir, "dest"))
			job := newJob(file(dir, "db"), serve(t, dest))
			commit := func(oid storage.OID, text string) storage.TID {
				return storagetest.Commit(t, db, map[storage.OID]string{oid: storagetest.Pickled(text)})
			}
			commit(0, "replaced")
			commit(0, "root")
			garbage := commit(9, "unreachable")
			commit(0, "later")
			_, err := Run(t.Context(), job)
			testutil.Must(t, err)
			packed := map[string]*filestorage.Storage{"source": db, "destination": dest}[name]
			testutil.Must(t, packed.Pack(t.Context(), storage.PackOptions{Through: garbage, GC: true}))
			commit(0, "new")
			if r, err := Run(t.Context(), job); err != nil || r.Transactions != 1 {
				t.Errorf("the second copy returned %+v, %v", r, err)
			}
		})
	}
}

// Nothing in the partial file shows that such a record needs a blob.
func TestResumedCopyNoticesTheMissingBlobOfAnEncryptedRecord(t *testing.T) {
	for _, side := range []string{"db", "copy"} {
		t.Run("lost in "+side, func(t *testing.T) {
			dir := t.TempDir()
			job := newJob(file(dir, "db"), file(dir, "copy"))
			job.AllowMissingBlobs, job.MissingBlob = true, func(storage.OID, storage.TID) {}
			db := create(t, job.Source)
			tid := storagetest.Transact(t, db, storage.Meta{}, func(txn storage.Txn) error {
				return storage.StoreBlob(t.Context(), txn, 1, 0, []byte(".esecret"), strings.NewReader("a contract"))
			})
			storagetest.Commit(t, db, map[storage.OID]string{0: ".eroot"})
			blob := filepath.Join(dir, side, blobdir.File(blobdir.Bushy, 1, tid))
			if side == "db" {
				testutil.Must(t, os.Remove(blob))
			}
			if interrupt(t, job); side == "copy" {
				testutil.Must(t, os.RemoveAll(filepath.Dir(blob)))
			}
			r, err := Run(t.Context(), job)
			if _, lost := os.Stat(blob); err != nil || (r.MissingBlobs == 1) != (side == "db") || (lost != nil) != (side == "db") {
				t.Errorf("the resumed copy returned %+v, %v; the blob: %v", r, err, lost)
			}
		})
	}
}
