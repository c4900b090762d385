package filestorage_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/disk/turns"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// sweptSite has one blob in two revisions, between pages that fill most of the file.
type sweptSite struct {
	*filestorage.Storage
	t                      *testing.T
	dir                    string
	dropped, kept, through storage.TID
	logBytes               atomic.Int64 // read since the commits
}

type sweptDisk struct {
	heal.Peers
	site *sweptSite
}

func (d sweptDisk) ReadAt(f *os.File, b []byte, off int64) (int, error) {
	d.site.logBytes.Add(int64(len(b)))
	return f.ReadAt(b, off)
}

func newSweptSite(t *testing.T) *sweptSite {
	path := filepath.Join(t.TempDir(), "Data.fs")
	s := &sweptSite{t: t, dir: path + ".blobs"}
	s.open(path, filestorage.NoSync)
	pages := func(first storage.OID) (last storage.TID) {
		for oid := range storage.OID(50) {
			last = put(t, s.Storage, first+oid, storagetest.Pickled(strings.Repeat("x", 20_000)))
		}
		return last
	}
	s.dropped, s.kept = putBlob(t, s.Storage, 1, "old"), putBlob(t, s.Storage, 1, "new")
	s.through = pages(100)
	pages(200)
	s.logBytes.Store(0)
	return s
}

// open opens the storage on a disk where jobs take turns.
func (s *sweptSite) open(path string, durability filestorage.Durability) {
	ctx := openargs.With(s.t.Context(), func(a *openargs.Args) {
		a.Peers, a.Disks = sweptDisk{site: s}, &turns.Disks{Latency: time.Millisecond}
	})
	opened, err := filestorage.Open(ctx, path, filestorage.Options{BlobDir: s.dir, Durability: durability})
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { opened.Close() })
	s.Storage = opened
}

// pack calls staged after the copy, and switched before the sweep.
func (s *sweptSite) pack(staged, switched func()) {
	s.t.Helper()
	p, err := s.StagePack(s.t.Context(), storage.PackOptions{Through: s.through, Decided: true})
	if err != nil {
		s.t.Fatal(err)
	}
	staged()
	err = p.Switch(s.t.Context())
	switched()
	if err := errors.Join(err, p.End(s.t.Context())); err != nil {
		s.t.Fatal(err)
	}
}

func (s *sweptSite) wantBlobs(current, old int) {
	s.t.Helper()
	if got, gotOld := countBlobs(s.t, s.dir), countBlobs(s.t, s.dir+".old"); got != current || gotOld != old {
		s.t.Errorf("%d blobs are left, and the old database has %d; want %d and %d", got, gotOld, current, old)
	}
	wantOrphans(s.t, s.Storage, s.dir, 0)
}

func TestSweepReadsOnlyWhatWasCommittedDuringThePack(t *testing.T) {
	t.Parallel()
	s := newSweptSite(t)
	var late storage.TID
	s.pack(func() { late = putBlob(t, s.Storage, 2, "late") }, func() { s.logBytes.Store(0) })
	if read := s.logBytes.Load(); read > 50_000 {
		t.Errorf("the sweep has read %d bytes of the logs", read)
	}
	wantNoBlob(t, s.Storage, 1, s.dropped)
	wantBlob(t, s.Storage, 1, s.kept, "new")
	wantBlob(t, s.Storage, 2, late, "late")
	s.wantBlobs(2, 3)
}

func TestSweepFindsTheRecordsOfBlobsThatReturnDuringThePack(t *testing.T) {
	t.Parallel()
	s := newSweptSite(t)
	object := filepath.Dir(filepath.Join(s.dir, blobdir.File(blobdir.Bushy, 1, s.kept)))
	aside := filepath.Join(filepath.Dir(s.dir), "aside")
	rename(t, object, aside)
	s.pack(func() { rename(t, aside, object) }, func() {})
	wantNoBlob(t, s.Storage, 1, s.dropped)
	wantBlob(t, s.Storage, 1, s.kept, "new")
	s.wantBlobs(1, 2)
}

func TestSweepKeepsABlobThatIsRestoredAfterTheSwitch(t *testing.T) {
	t.Parallel()
	s := newSweptSite(t)
	s.pack(func() {}, func() {
		last, err := s.LastTID(t.Context())
		if err = errors.Join(err, s.TruncateAfter(t.Context(), 0, last)); err != nil {
			t.Fatal(err)
		}
		commit(t, s.Storage, storage.Meta{TID: s.dropped}, func(txn storage.Txn) error {
			return txn.Restore(t.Context(), storage.Record{OID: 1, TID: s.dropped, Data: []byte(blobRecord), OpenBlob: blobOf("old")})
		})
	})
	wantBlob(t, s.Storage, 1, s.dropped, "old")
}

func TestSweepRemovesTheBlobOfATransactionWithStatusU(t *testing.T) {
	t.Parallel()
	s := newSweptSite(t)
	path := s.Name()
	content, err := os.ReadFile(path)
	if err = errors.Join(err, s.Close(), os.Remove(path+".index"), os.Remove(path+".sums")); err != nil {
		t.Fatal(err)
	}
	content[len("FS30")+16] = 'u'
	write(t, path, content)
	s.open(path, filestorage.NoSync)
	s.pack(func() {}, func() {})
	s.wantBlobs(1, 2)
}

// A pack that takes turns keeps chunks of the file, which must end before a transaction that has no final status yet.
func TestPackInTurnsCopiesATransactionThatWasDeferred(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "Data.fs")
	s := &sweptSite{t: t, dir: path + ".blobs"}
	s.open(path, filestorage.Sync)
	put(t, s.Storage, 0, storagetest.Pickled(strings.Repeat("old", 100_000)))
	s.through = put(t, s.Storage, 0, storagetest.Pickled("root"))
	commit(t, s.Storage, storage.Meta{Deferred: true}, func(txn storage.Txn) error {
		return txn.Store(t.Context(), 1, 0, []byte(storagetest.Pickled("deferred")))
	})
	p, err := s.StagePack(t.Context(), storage.PackOptions{Through: s.through, Decided: true})
	if err != nil {
		t.Fatal(err)
	}
	put(t, s.Storage, 2, storagetest.Pickled(strings.Repeat("new", 1<<20)))
	if err := errors.Join(p.CatchUp(t.Context()), p.Switch(t.Context()), p.End(t.Context())); err != nil {
		t.Fatal(err)
	}
	if got := current(t, s.Storage, 1); got != storagetest.Pickled("deferred") {
		t.Errorf("object 1 is %q", got)
	}
}

func TestSearchForGarbageDoesNotRestWhileCommitsAreBlocked(t *testing.T) {
	t.Parallel()
	s := temp(t)
	last := put(t, s, 0, storagetest.Pickled("root"))
	ctx := loadhint.Background(t.Context())
	_, err := s.FindGarbage(ctx, last, func(ctx context.Context) error {
		if loadhint.JobOf(ctx).TakesTurns() {
			t.Error("the search takes turns after it has asked for the commit lock")
		}
		return nil
	})
	if err != nil || !loadhint.JobOf(ctx).TakesTurns() {
		t.Errorf("got %v, or its pacing stays suspended", err)
	}
}
