package staging

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/disk/placement"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/internal/server/restoring/transfer"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func wantError(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Fatalf("got error %v, want %q", err, text)
	}
}

// site is a backend, with the storage that a server would have open.
type site struct {
	Backend
	t    *testing.T
	db   *filestorage.Storage
	next storage.OID
}

func newSite(t *testing.T) *site {
	dir := t.TempDir()
	s := &site{t: t, Backend: Backend{Path: filepath.Join(dir, "Data.fs"), BlobDir: filepath.Join(dir, "blobs")}, next: 100}
	s.open()
	t.Cleanup(func() { s.db.Close() })
	return s
}

func (s *site) open() {
	s.t.Helper()
	db, err := filestorage.Open(s.t.Context(), s.Path, filestorage.Options{BlobDir: s.BlobDir, Durability: filestorage.NoSync})
	testutil.Must(s.t, err)
	s.db = db
}

// add commits n blobs, and returns the last tid.
func (s *site) add(n int) (last storage.TID) {
	for range n {
		s.next++
		last = s.store(0)
	}
	return last
}

// store commits a revision of the newest blob.
func (s *site) store(serial storage.TID) storage.TID {
	return storagetest.Transact(s.t, s.db, storage.Meta{}, func(txn storage.Txn) error {
		return storage.StoreBlob(s.t.Context(), txn, s.next, serial, []byte("cZODB.blob\nBlob\nq\x00.N."), strings.NewReader(fmt.Sprint(s.Path, s.next, serial)))
	})
}

func (s *site) live() location.Location {
	return location.Location{Target: s.Path, Options: location.Options{BlobDir: s.BlobDir}}
}

func (s *site) saved(n int) location.Location {
	return location.Location{Kind: location.Saved, Target: fmt.Sprint(s.Path, ".tr", n), Options: location.Options{BlobDir: s.BlobDir}}
}

func job(source location.Location, at storage.TID) transfer.Job {
	return transfer.Job{Source: source, At: location.Moment{TID: at, Named: true}}
}

func (s *site) mustStage(source location.Location, at storage.TID) transfer.Result {
	s.t.Helper()
	result, err := s.Stage(s.t.Context(), job(source, at))
	testutil.Must(s.t, err)
	return result
}

func (s *site) restore(source location.Location, at storage.TID) (saved string) {
	s.t.Helper()
	s.mustStage(source, at)
	testutil.Must(s.t, s.db.Close())
	saved, err := s.Install(s.t.Context())
	testutil.Must(s.t, err)
	s.open()
	return saved
}

// contents returns the digests of all transactions, which cover their blobs.
func contents(t *testing.T, l location.Location) (text string) {
	t.Helper()
	db, err := l.Open(t.Context(), false)
	testutil.Must(t, err)
	defer db.Close()
	for txn, err := range db.Iterate(t.Context(), 0, storage.MaxTID) {
		testutil.Must(t, err)
		sum, err := compare.Summarize(t.Context(), txn)
		testutil.Must(t, err)
		text += fmt.Sprintf("%v %x\n", sum.TID, sum.Digest)
	}
	return text
}

func wantContents(t *testing.T, l location.Location, want string) {
	t.Helper()
	if got := contents(t, l); got != want {
		t.Fatalf("%v holds\n%swant\n%s", l, got, want)
	}
}

func TestStagingLeavesARunningBackendAlone(t *testing.T) {
	ctx, s := t.Context(), newSite(t)
	at := s.add(2)
	want := contents(t, s.live())
	last := s.store(at)
	if result := s.mustStage(s.live(), at); result.ReusedBlobs != 2 {
		t.Errorf("result: %+v", result)
	}
	_, err := placement.Check(placement.Request{Resync: true}, s.Path, s.BlobDir)
	testutil.Must(t, err)
	testutil.Must(t, s.db.Pack(ctx, storage.PackOptions{Through: last}))
	_, err = s.Install(ctx)
	wantError(t, err, "is locked")
	s.add(1)
	testutil.Must(t, s.db.Close())
	_, err = s.Install(ctx)
	testutil.Must(t, err)
	wantContents(t, s.live(), want)
}

func TestArchiveIsRestoredIntoMissingDirectories(t *testing.T) {
	ctx, source, dir := t.Context(), newSite(t), t.TempDir()
	at, store := source.add(2), location.Location{Kind: location.Archive, Target: t.TempDir()}
	_, err := archive.Init(ctx, archive.Dir(store.Target), archive.Options{})
	testutil.Must(t, err)
	_, err = transfer.Run(ctx, transfer.Job{Source: source.live(), Dest: store, Progress: func(transfer.Result) {}, Warn: func(string) {}})
	testutil.Must(t, err)
	s := newSite(t)
	s.Backend = Backend{Path: filepath.Join(dir, "var", "db", "Data.fs"), BlobDir: filepath.Join(dir, "var", "blobs")}
	s.restore(store, at)
	wantContents(t, s.live(), contents(t, source.live()))
}

func TestBackendWithoutBlobsIsRestored(t *testing.T) {
	s := newSite(t)
	s.BlobDir = ""
	at := s.setRoot()
	want := contents(t, s.live())
	s.setRoot(0)
	s.restore(s.live(), at)
	wantContents(t, s.live(), want)
}

func TestStagingDoesNotFillTheDisk(t *testing.T) {
	s := newSite(t)
	j := job(s.live(), s.add(3))
	_, err := s.stage(t.Context(), j, func(string) (int64, int64, error) { return 1010, 20_000, nil })
	wantError(t, err, "needs about")

	var low atomic.Bool
	seen, cancel := context.WithCancel(t.Context())
	defer cancel()
	j.Progress = func(transfer.Result) { low.Store(true); <-seen.Done() }
	_, err = s.stage(t.Context(), j, func(string) (int64, int64, error) {
		if low.Load() {
			cancel()
			return 0, 1 << 30, nil
		}
		return 1 << 30, 1 << 30, nil
	})
	wantError(t, err, "does not fit")
	if osfile.Exists(s.stagedBlobDir()) || osfile.Exists(filepath.Dir(s.stagedLog())) {
		t.Error("the staged data still takes space")
	}
}

func TestRestoredBlobsKeepTheirChecksums(t *testing.T) {
	from, to := newSite(t), newSite(t)
	to.restore(from.live(), from.add(3))
	if info, err := os.Stat(to.Path + ".blobsums"); err != nil || info.Size() == 0 {
		t.Errorf("the restored blobs are read unchecked: %v", err)
	}
}
