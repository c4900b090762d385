package transfer

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoserver"
)

const (
	plainBlobRecord = "cZODB.blob\nBlob\nq\x00.N."
	blobSize        = 140_000 // more than one read, and than all the records of a test
)

// blobSite is a database in which object n has the nth blob, as each kind of source.
type blobSite struct {
	dir, record string
	db          *filestorage.Storage
	tids        []storage.TID
	source      location.Location
	archiver    *archive.Archiver
	sent        atomic.Int64 // by the server
}

func forEachSource(t *testing.T, record string, blobs int, test func(*testing.T, *blobSite)) {
	for name, kind := range map[string]location.Kind{"file": location.File, "server": location.Server, "archive": location.Archive} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, newBlobSite(t, kind, record, blobs))
		})
	}
}

func newBlobSite(t *testing.T, kind location.Kind, record string, blobs int) *blobSite {
	s := &blobSite{dir: t.TempDir(), record: record}
	s.source = file(s.dir, "db")
	s.db = create(t, s.source)
	switch kind {
	case location.Server:
		server, err := zeoserver.New(zeoserver.Config{Storages: map[string]storage.Storage{"1": s.db}})
		testutil.Must(t, err)
		t.Cleanup(func() { server.Close() })
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		testutil.Must(t, err)
		go server.Serve(countingListener{listener, &s.sent})
		s.source = location.Location{Kind: kind, Target: listener.Addr().String()}
	case location.Archive:
		store := archive.Dir(filepath.Join(s.dir, "archive"))
		_, err := archive.Init(t.Context(), store, archive.Options{})
		testutil.Must(t, err)
		s.archiver, err = archive.NewArchiver(store, archive.Config{})
		testutil.Must(t, err)
		s.source = location.Location{Kind: kind, Target: store.Name()}
	}
	s.add(t, blobs)
	return s
}

type countingListener struct {
	net.Listener
	sent *atomic.Int64
}

func (l countingListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	return countingConn{conn, l.sent}, err
}

type countingConn struct {
	net.Conn
	sent *atomic.Int64
}

func (c countingConn) Write(p []byte) (int, error) {
	c.sent.Add(int64(len(p)))
	return c.Conn.Write(p)
}

func blobText(n int) string { return strings.Repeat(string(rune('a'+n)), blobSize) }

func (s *blobSite) add(t *testing.T, blobs int) {
	var db storage.Storage = s.db
	if s.source.Kind == location.Server { // which does not notice commits that bypass it
		client, err := s.source.Open(t.Context(), true)
		testutil.Must(t, err)
		defer client.Close()
		db = client
	}
	for range blobs {
		n := len(s.tids)
		s.tids = append(s.tids, storagetest.Transact(t, db, storage.Meta{}, func(txn storage.Txn) error {
			return storage.StoreBlob(t.Context(), txn, storage.OID(n), 0, []byte(s.record), strings.NewReader(blobText(n)))
		}))
	}
	if s.archiver != nil {
		testutil.Must(t, s.archiver.Sync(t.Context(), archive.Source{Storage: s.db, ID: "site"}))
	}
}

func (s *blobSite) path(copy string, n int) string {
	return filepath.Join(s.dir, copy, blobdir.File(blobdir.Bushy, storage.OID(n), s.tids[n]))
}

func (s *blobSite) job(copy string) Job { return newJob(s.source, file(s.dir, copy)) }

func (s *blobSite) refresh(old, copy string) Job {
	job := s.job(copy)
	job.ReuseBlobs = filepath.Join(s.dir, old)
	return job
}

func (s *blobSite) wantBlobs(t *testing.T, copy string) {
	t.Helper()
	for n := range s.tids {
		if got, err := os.ReadFile(s.path(copy, n)); string(got) != blobText(n) {
			t.Errorf("blob %d of %s is wrong: %d bytes, %v", n, copy, len(got), err)
		}
	}
	if left, err := os.ReadDir(filepath.Join(s.dir, copy, "tmp")); len(left) > 0 || err != nil {
		t.Errorf("%s has the temporary files %v: %v", copy, left, err)
	}
}

// wantSent checks how many blobs a server has sent since the last call.
func (s *blobSite) wantSent(t *testing.T, blobs int64) {
	t.Helper()
	if sent := s.sent.Swap(0); s.source.Kind == location.Server && sent/blobSize != blobs {
		t.Errorf("the server has sent %d bytes, want %d blobs", sent, blobs)
	}
}

func mustRun(t *testing.T, job Job) Result {
	t.Helper()
	r, err := Run(t.Context(), job)
	testutil.Must(t, err)
	return r
}

func replaceFile(t *testing.T, path, text string) {
	testutil.Must(t, errors.Join(os.MkdirAll(filepath.Dir(path), 0o777), remove(path), os.WriteFile(path, []byte(text), 0o444)))
}

// describeTree returns the names, modes, times and contents below dir.
func describeTree(t *testing.T, dir string) map[string]string {
	tree := make(map[string]string)
	testutil.Must(t, filepath.WalkDir(dir, func(path string, _ fs.DirEntry, _ error) error {
		info, err := os.Lstat(path)
		if content, _ := os.ReadFile(path); err == nil {
			tree[path] = fmt.Sprint(info.Mode(), info.ModTime(), string(content))
		}
		return err
	}))
	return tree
}

func TestBlobsFromAnotherServerAreNotReused(t *testing.T) {
	s := newBlobSite(t, location.Server, plainBlobRecord, 1)
	mustRun(t, s.job("other"))
	replaceFile(t, s.path("other", 0), blobText(1))
	testutil.Must(t, os.Remove(filepath.Join(s.dir, "other.fs"+blobdir.SumsSuffix))) // or the server would refuse that blob
	mustRun(t, newJob(serve(t, create(t, file(s.dir, "other"))), file(s.dir, "old")))
	if r := mustRun(t, s.refresh("old", "new")); r.ReusedBlobs != 0 {
		t.Errorf("the refresh returned %+v", r)
	}
	s.wantBlobs(t, "new")

	job, warning := s.refresh("db", "unproven"), ""
	job.Warn = func(message string) { warning = message }
	if r := mustRun(t, job); r.ReusedBlobs != 0 || !strings.Contains(warning, "only blobs that an earlier copy has received") {
		t.Errorf("the refresh returned %+v, and warned %q", r, warning)
	}
}

func TestReusedBlobIsHardLinkedOnlyIfNeitherCopyCanHarmIt(t *testing.T) {
	s := newBlobSite(t, location.File, plainBlobRecord, 4)
	for n, mode := range []fs.FileMode{0o444, 0o644, 0o400, 0o444} {
		testutil.Must(t, os.Chmod(s.path("db", n), mode))
	}
	moved := filepath.Join(s.dir, "moved")
	testutil.Must(t, errors.Join(os.Rename(s.path("db", 3), moved), os.Symlink(moved, s.path("db", 3))))
	dest := create(t, file(s.dir, "new"))
	// New blobs take their read permissions from these directories, whatever the umask is.
	for n, mode := range []fs.FileMode{0o755, 0o755, 0o700, 0o755} {
		dir := filepath.Dir(s.path("new", n))
		testutil.Must(t, errors.Join(os.MkdirAll(dir, mode), os.Chmod(dir, mode)))
	}
	c := &copier{Job: s.job("new"), source: s.db, dest: dest, reusable: newReusable(s.source.BlobDir)}
	before := describeTree(t, s.source.BlobDir)
	testutil.Must(t, c.appendRange(t.Context(), 0, s.tids[3]))

	probe, errProbe := os.Create(filepath.Join(s.dir, "probe"))
	original, errOriginal := os.Open(moved)
	testutil.Must(t, errors.Join(errProbe, errOriginal))
	reflinks := osfile.Reflink(probe, original) == nil
	testutil.Must(t, errors.Join(probe.Close(), original.Close()))
	for n := range s.tids {
		if linked := sameFile(s.path("db", n), s.path("new", n)); linked != (n == 0 && !reflinks) {
			t.Errorf("blob %d is linked: %v", n, linked)
		}
	}
	s.wantBlobs(t, "new")
	if c.result.ReusedBlobs != 4 || !maps.Equal(before, describeTree(t, s.source.BlobDir)) {
		t.Errorf("%d blobs were reused, or the old directory has changed", c.result.ReusedBlobs)
	}
}

func TestBlobThatIsReplacedAfterItsCheckIsCopiedAsItWasChecked(t *testing.T) {
	s := newBlobSite(t, location.File, plainBlobRecord, 1)
	old := newReusable(s.source.BlobDir)
	existing := old.Open(t.Context(), 0, s.tids[0], new(strings.Builder), func(*blobdir.Existing) bool { return true })
	defer existing.Close()
	replaceFile(t, s.path("db", 0), "replaced")
	storagetest.Transact(t, create(t, file(s.dir, "new")), storage.Meta{TID: s.tids[0]}, func(txn storage.Txn) error {
		return storage.StoreBlob(t.Context(), txn, 0, 0, []byte(plainBlobRecord), existing)
	})
	s.wantBlobs(t, "new")
}

func TestInterruptedRefreshResumesWithOrWithoutTheOldBlobs(t *testing.T) {
	forEachSource(t, plainBlobRecord, 4, func(t *testing.T, s *blobSite) {
		mustRun(t, s.job("old"))
		s.wantSent(t, 4)
		interrupt(t, s.refresh("old", "new"))
		if r := mustRun(t, s.refresh("old", "new")); r.ReusedBlobs != 3 || r.TransferredBytes != 0 {
			t.Errorf("the resumed refresh returned %+v", r)
		}
		s.wantSent(t, 0)
		s.wantBlobs(t, "new")

		interrupt(t, s.refresh("new", "newer"))
		mustRun(t, s.job("newer"))
		s.wantSent(t, 3)
		s.wantBlobs(t, "newer")
	})
}

func TestCompleteCopyIntoTheDirectoryOfOneWithoutBlobsIsNotMarked(t *testing.T) {
	s := newBlobSite(t, location.File, plainBlobRecord, 1)
	bare := s.job("copy")
	bare.NoBlobs = true
	mustRun(t, bare)
	testutil.Must(t, os.Remove(bare.Dest.Target))
	mustRun(t, s.job("copy"))
	mustRun(t, newJob(bare.Dest, file(s.dir, "second")))
	s.wantBlobs(t, "second")
}
