//go:build interop && linux

package filestorage_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/disktest"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// smallDisk mounts the smallest file system of its kind, and returns an empty directory on it.
func smallDisk(t *testing.T, kind string) (d *disktest.Disk, dir string) {
	d = disktest.New(t, kind, map[string]int64{"ext4": 16, "tmpfs": 16, "xfs": 300, "btrfs": 120}[kind]<<20)
	dir = filepath.Join(d.Dir, "db")
	mkdir(t, dir)
	return d, dir
}

// mirrorIn opens a mirror whose state directory and two backends are in dir.
func mirrorIn(t *testing.T, dir string) (*raidstorage.Mirror, error) {
	cfg := raidstorage.Config{StateDir: filepath.Join(dir, "state"), RetryMin: 10 * time.Millisecond, RetryMax: 50 * time.Millisecond,
		Timeouts: raidstorage.Timeouts{Open: 10 * time.Second}}
	for _, name := range []string{"a", "b"} {
		path := filepath.Join(dir, name+".fs")
		cfg.Backends = append(cfg.Backends, filestorage.Backend(name, path, filestorage.Options{BlobDir: path + ".blobs"}))
	}
	m, err := raidstorage.Open(t.Context(), cfg)
	if err == nil {
		t.Cleanup(func() { m.Close() })
	}
	return m, err
}

func mustMirrorIn(t *testing.T, dir string) *raidstorage.Mirror {
	t.Helper()
	m, err := mirrorIn(t, dir)
	testutil.Must(t, err)
	return m
}

// stageLarge begins a transaction that stores a new object of several blocks.
func stageLarge(t *testing.T, s storage.Storage, oid storage.OID) storage.Txn {
	t.Helper()
	txn, err := s.Begin(t.Context(), storage.Meta{})
	testutil.Must(t, err)
	testutil.Must(t, txn.Store(t.Context(), oid, 0, make([]byte, 300_000)))
	return txn
}

func wantLoad(t *testing.T, s storage.Storage, oid storage.OID, want string) {
	t.Helper()
	if rev, err := s.LoadBefore(t.Context(), oid, storage.MaxTID); string(rev.Data) != want {
		t.Errorf("object %v is %.20q (%v), want %q", oid, rev.Data, err, want)
	}
}

// This test covers the table of file systems in docs/reference/guarantees.md.
func TestFinishOnADiskThatFillsAfterTheVote(t *testing.T) {
	for _, c := range []struct {
		kind, copied string
		prepared     bool
	}{
		{"ext4", "never", true}, {"ext4", "never", false}, {"tmpfs", "never", true}, {"tmpfs", "never", false},
		{"xfs", "before", true}, {"xfs", "before", false}, {"xfs", "after", true}, {"xfs", "after", false},
		{"btrfs", "never", false},
	} {
		t.Run(c.kind+", copied "+c.copied+map[bool]string{true: ", prepared", false: ", serial"}[c.prepared], func(t *testing.T) {
			t.Parallel()
			d, dir := smallDisk(t, c.kind)
			m := mustMirrorIn(t, dir)
			storagetest.Commit(t, m, map[storage.OID]string{1: "old"})
			copyAt := func(when string) {
				if when == c.copied {
					d.Clone(filepath.Join(dir, "a.fs"))
					d.Clone(filepath.Join(dir, "b.fs"))
				}
			}
			copyAt("before")
			txn := stageLarge(t, m, 2)
			if c.prepared || c.kind == "btrfs" {
				if ok, err := txn.(storage.PrepareTxn).Prepare(t.Context()); ok != c.prepared || err != nil {
					t.Fatalf("Prepare: %v, %v", ok, err)
				}
			}
			vote := func() {
				_, err := txn.Vote(t.Context())
				testutil.Must(t, err)
			}
			if !c.prepared {
				vote()
			}
			copyAt("after")
			if d.Fill(); c.prepared {
				vote()
			}
			_, err := txn.Finish(t.Context())
			testutil.Must(t, err)
			if got := m.Status(); got.Condition != raidstorage.Optimal {
				t.Errorf("the mirror is not optimal: %+v", got)
			}
		})
	}
}

// The spare space is no guarantee, so a reservation must not depend on it.
func TestReservationCoversASharedLastBlock(t *testing.T) {
	t.Parallel()
	d, dir := smallDisk(t, "xfs")
	s := openFor(t, filepath.Join(dir, "Data.fs"), filestorage.Options{})
	put(t, s, 1, "old")
	d.Clone(dir)
	r, err := s.Reserve(t.Context(), s, nil, 400_000)
	testutil.Must(t, err)
	defer r.Release()
	filestorage.LoseSpare(s)
	d.Fill()
	put(t, s, 1, "new")
}

func TestRestartOnAFullDisk(t *testing.T) {
	for _, kind := range []string{"ext4", "xfs", "btrfs", "tmpfs"} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			d, dir := smallDisk(t, kind)
			m := mustMirrorIn(t, dir)
			tid := commit(t, m, storage.Meta{}, func(txn storage.Txn) error {
				return storage.StoreBlob(t.Context(), txn, 2, 0, []byte(blobRecord), strings.NewReader("blob"))
			})
			last := storagetest.Commit(t, m, map[storage.OID]string{1: "old"})
			given, err := m.NewOIDs(t.Context(), 1)
			testutil.Must(t, err)
			testutil.Must(t, m.Close())
			remove(t, filepath.Join(dir, "a.fs.index"))
			remove(t, filepath.Join(dir, "a.fs.blobs", "tmp"))
			freeInodes := func() {}
			switch kind {
			case "ext4":
				freeInodes = d.FillInodes()
			case "xfs", "btrfs":
				d.Clone(dir)
			}
			d.Fill()
			testutil.Must(t, mustMirrorIn(t, dir).Close())
			d.Fill()
			m = mustMirrorIn(t, dir)
			d.Fill() // the start may have freed a block
			wantLoad(t, m, 1, "old")
			if got, err := readAll(m.OpenBlob(t.Context(), 2, tid)); got != "blob" {
				t.Errorf("the blob is %q (%v)", got, err)
			}
			if _, err := stageLarge(t, m, 3).Vote(t.Context()); !errors.Is(err, syscall.ENOSPC) {
				t.Fatalf("vote on the full disk: %v", err)
			}
			wantLoad(t, m, 1, "old")
			d.Free()
			freeInodes()
			if next := storagetest.Commit(t, m, map[storage.OID]string{1: "new"}); next <= last {
				t.Errorf("tid %v follows %v", next, last)
			}
			if oids, err := m.NewOIDs(t.Context(), 1); err != nil || oids[0] <= given[0] {
				t.Errorf("oids %v (%v) follow %v", oids, err, given)
			}
			if got := m.Status(); got.Condition != raidstorage.Optimal {
				t.Errorf("the mirror is not optimal: %+v", got)
			}
			testutil.Must(t, m.Close())
			wantLoad(t, mustMirrorIn(t, dir), 1, "new")
		})
	}
}

// A process was killed between a vote and its finish. On XFS, even the truncation needs space.
func TestOpenAfterAKillOnAFullDisk(t *testing.T) {
	t.Parallel()
	d, dir := smallDisk(t, "xfs")
	s := openFor(t, filepath.Join(t.TempDir(), "Data.fs"), filestorage.Options{})
	put(t, s, 1, "old")
	_, err := stageLarge(t, s, 2).Vote(t.Context())
	testutil.Must(t, err)
	killed, err := os.ReadFile(s.Name())
	testutil.Must(t, err)
	path := filepath.Join(dir, "Data.fs")
	write(t, path, killed)
	write(t, path+".lock", nil)
	d.Clone(dir)
	d.Fill()
	s = openFor(t, path, filestorage.Options{})
	wantLoad(t, s, 1, "old")
	d.Free()
	put(t, s, 1, "new")
	testutil.Must(t, s.Close())
	if s = openFor(t, path, filestorage.Options{}); s.Repaired() != nil {
		t.Errorf("the unfinished transaction was left behind: %+v", s.Repaired())
	}
	wantLoad(t, s, 1, "new")
}

// Rule F4: while the stored record lists a missing backend, clients see only what it is known to hold.
func TestRestartWithAFullStateDirectoryAndAMissingBackend(t *testing.T) {
	t.Parallel()
	d, dir := smallDisk(t, "tmpfs")
	a, b := filepath.Join(dir, "a.fs"), filepath.Join(dir, "b.fs")
	m := mustMirrorIn(t, dir)
	storagetest.Commit(t, m, map[storage.OID]string{1: "old"})
	testutil.Must(t, m.Close())
	rename(t, b, b+".away")
	d.Fill()
	m = mustMirrorIn(t, dir)
	wantLoad(t, m, 1, "old")
	testutil.Must(t, m.Close())

	d.Free()
	s := openBlobs(t, a, filestorage.Options{})
	put(t, s, 1, "only on a")
	testutil.Must(t, s.Close())
	d.Fill()
	if _, err := mirrorIn(t, dir); !errors.Is(err, syscall.ENOSPC) {
		t.Fatalf("start with a transaction that backend b lacks: %v", err)
	}
	d.Free()
	wantLoad(t, mustMirrorIn(t, dir), 1, "only on a")
}

// The backend that a start has excluded in memory stays excluded when the record is stored.
func TestRecordOfAFullStartIsStoredLater(t *testing.T) {
	t.Parallel()
	d, dir := smallDisk(t, "tmpfs")
	m := mustMirrorIn(t, dir)
	storagetest.Commit(t, m, map[storage.OID]string{1: "old"})
	testutil.Must(t, m.Close())
	remove(t, filepath.Join(dir, "b.fs"))
	d.Fill()
	m = mustMirrorIn(t, dir)
	d.Free()
	storagetest.Commit(t, m, map[storage.OID]string{1: "new"})
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	testutil.Must(t, m.Recover(ctx, "b"))
	testutil.Must(t, m.Close())
	wantLoad(t, openBlobs(t, filepath.Join(dir, "b.fs"), filestorage.Options{}), 1, "new")
}
