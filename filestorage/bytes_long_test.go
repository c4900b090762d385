//go:build long

package filestorage_test

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// byteSource is a file with one object in each transaction.
type byteSource struct {
	*testing.T
	s     *filestorage.Storage
	whole []byte
	sizes []int
}

func newByteSource(t *testing.T, durability filestorage.Durability, sizes ...int) *byteSource {
	b := &byteSource{T: t, sizes: sizes}
	b.s = b.open(testutil.MemoryDir(t), durability, nil)
	for i, size := range sizes {
		storagetest.Commit(t, b.s, map[storage.OID]string{storage.OID(i): strings.Repeat("x", size)})
	}
	b.whole = b.contents(b.s)
	return b
}

// dropSums reopens the file with the given contents, as if Python had written it.
func (b *byteSource) dropSums(contents []byte) {
	dir := testutil.MemoryDir(b)
	b.must(os.WriteFile(filepath.Join(dir, "Data.fs"), contents, 0o600))
	b.s = b.open(dir, filestorage.NoSync, nil)
}

func (b *byteSource) must(err error) {
	b.Helper()
	testutil.Must(b, err)
}

func (b *byteSource) contents(s *filestorage.Storage) []byte {
	data, err := os.ReadFile(s.Name())
	b.must(err)
	return data
}

func (b *byteSource) open(dir string, durability filestorage.Durability, wrap func(filestorage.File) filestorage.File) *filestorage.Storage {
	s, err := filestorage.OpenWith(openargs.WithPeers(b.Context(), new(logPeers)), filepath.Join(dir, "Data.fs"), filestorage.Options{Durability: durability}, wrap)
	b.must(err)
	b.Cleanup(func() { s.Close() })
	return s
}

func (b *byteSource) copyTo(s *filestorage.Storage, edits ...func(*native.Piece)) error {
	target := native.Of(s).Bytes
	prefix, err := target.Prefix(b.Context())
	b.must(err)
	_, err = target.AppendBytes(b.Context(), func(yield func(native.Piece) bool) {
		for p, err := range native.Of(b.s).Bytes.ReadBytes(b.Context(), prefix, storage.MaxTID) {
			for _, edit := range edits {
				edit(&p)
			}
			if b.must(err); !yield(p) {
				return
			}
		}
	})
	return err
}

// resume completes the copy in dir, checks and removes it, and returns the size that it had.
func (b *byteSource) resume(dir string) int {
	defer os.RemoveAll(dir)
	s := b.open(dir, filestorage.Sync, nil)
	defer s.Close()
	kept := len(b.contents(s))
	if b.must(b.copyTo(s)); !bytes.Equal(b.contents(s), b.whole) {
		b.Fatalf("the copy that resumed at %d differs", kept)
	}
	if c, _ := native.Of(s).Sums.Coverage(b.Context()); c.Covered != c.Bytes || c.UncomparedImport {
		b.Errorf("the copy that resumed at %d has the coverage %+v", kept, c)
	}
	for i, size := range b.sizes {
		if rev, err := s.LoadBefore(b.Context(), storage.OID(i), storage.MaxTID); len(rev.Data) != size {
			b.Fatalf("object %d has %d bytes: %v", i, len(rev.Data), err)
		}
	}
	if oids, err := s.NewOIDs(b.Context(), 1); err != nil || int(oids[0]) < len(b.sizes) {
		b.Errorf("new oids: %v, %v", oids, err)
	}
	if _, err := os.Stat(s.Name() + ".filling"); err == nil {
		b.Error("the journal is left")
	}
	return kept
}

// syncWatcher calls before at each fsync, while nothing is written.
type syncWatcher struct {
	filestorage.File
	mu     sync.Mutex
	before func()
}

func (f *syncWatcher) WriteAt(b []byte, off int64) (int, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.File.WriteAt(b, off)
}

func (f *syncWatcher) Sync() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.before()
	return nil
}

// journalDisk records how much of the journal is durable.
type journalDisk struct {
	filestorage.DirOps
	durable atomic.Int64
}

func (d *journalDisk) Create(path string) (filestorage.File, error) {
	f, err := d.DirOps.Create(path)
	if err != nil || filepath.Ext(path) != ".filling" {
		return f, err
	}
	return &syncWatcher{File: f, before: func() {
		if info, err := os.Stat(path); err == nil {
			d.durable.Store(info.Size())
		}
	}}, nil
}

// killedCopy returns the file of a copy that was killed before it decided its last run.
func (b *byteSource) killedCopy() string { return b.killedCopyIn(b.TempDir()) }

func (b *byteSource) killedCopyIn(dir string) string {
	var images []string
	disk := &syncWatcher{before: func() {}}
	s := b.open(dir, filestorage.Sync, func(f filestorage.File) filestorage.File { disk.File = f; return disk })
	disk.before = func() {
		image := b.TempDir()
		if images = append(images, image); os.CopyFS(image, os.DirFS(dir)) != nil {
			b.Error("cannot write", image)
		}
	}
	b.must(b.copyTo(s))
	disk.before = func() {}
	return filepath.Join(images[len(images)-2], "Data.fs")
}

func TestByteCopyIsInspectedUpToItsFence(t *testing.T) {
	t.Parallel()
	b := newByteSource(t, filestorage.Sync, 10, 5<<20, 20, 30, 40) // the large one begins the last run
	path := b.killedCopy()
	for _, live := range []bool{true, false} {
		opts := filestorage.InspectOptions{Opaque: true, Live: live}
		if found, report := check(t, path, opts); len(found) > 0 || report.Transactions != 1 {
			t.Errorf("Check: %+v, %+v", report, found)
		}
		if _, found, report, err := salvage(t, path, opts); err != nil || report.Findings > 0 || report.Transactions != 1 {
			t.Errorf("Recover: %+v, %+v, %v", report, found, err)
		}
	}
}

// The index of a deleted file matches the same bytes when they are copied again, even before they are committed.
func TestByteCopyResumesBesideTheIndexOfADeletedFile(t *testing.T) {
	t.Parallel()
	b := newByteSource(t, filestorage.Sync, 10, 20, 30)
	b.must(b.s.Close())
	dir := t.TempDir()
	write(t, filepath.Join(dir, "Data.fs.index"), read(t, b.s.Name()+".index"))
	b.s = b.open(filepath.Dir(b.s.Name()), filestorage.Sync, nil)
	b.resume(filepath.Dir(b.killedCopyIn(dir)))
}

func TestByteCopyJournalEndsWithAPostponedTruncation(t *testing.T) {
	t.Parallel()
	b := newByteSource(t, filestorage.Sync, 10, 20, 30)
	path, disk := b.killedCopy(), &filestorage.FailingFile{Err: syscall.ENOSPC, Once: true}
	s := b.open(filepath.Dir(path), filestorage.Sync, func(f filestorage.File) filestorage.File { disk.File = f; return disk })
	_, err := os.Stat(path + ".filling")
	b.must(err)
	put(t, s, 0, "root")
	if _, err := os.Stat(path + ".filling"); err == nil {
		t.Error("the journal is left")
	}
}

func TestByteCopyJournalDoesNotCutAnotherFile(t *testing.T) {
	t.Parallel()
	b := newByteSource(t, filestorage.Sync, 10, 20, 30)
	path, intact := b.killedCopy(), logOfTen(t, filestorage.Options{})
	other := read(t, intact)
	other[offsetsOf(other).Txn[4]+inTxnStatus] = 'c'
	write(t, path, other)
	if s := b.open(filepath.Dir(path), filestorage.Sync, nil); !bytes.Equal(b.contents(s), read(t, intact)) {
		t.Errorf("cut off %+v", s.Repaired())
	}
}

// Without rule V18: the power fails when the disk has written the status of a copied transaction, but not all of its
// data. The target is refused as corrupt, or the resync continues after the hole.
func TestByteCopyResumesAfterAPowerCut(t *testing.T) {
	t.Parallel()
	for _, durability := range []filestorage.Durability{filestorage.Sync, filestorage.NoSync} { // with checksums and sums, and with neither
		b := newByteSource(t, durability, 10, 3000, 100<<10, 9<<20, 70, 2<<20, 2<<20, 5000, 300<<10, 40, 7<<19)
		if durability == filestorage.NoSync {
			b.dropSums(b.whole)
		}
		dir, images, rng := testutil.MemoryDir(t), testutil.MemoryDir(t), rand.New(rand.NewPCG(1, 1))
		durable, count := []byte("FS30"), 0
		disk := &syncWatcher{before: func() {}}
		s := b.open(dir, filestorage.Sync, func(f filestorage.File) filestorage.File { disk.File = f; return disk })
		journal := &journalDisk{DirOps: filestorage.OSDir()}
		s.SetDir(journal)
		disk.before = func() {
			cached := b.contents(s)
			for _, lostPercent := range []int{2, 60} {
				torn, image := bytes.Clone(cached), filepath.Join(images, fmt.Sprint(count))
				for at := 0; at < len(torn); at += 512 {
					if sector := torn[at:min(at+512, len(torn))]; rng.IntN(100) < lostPercent {
						clear(sector[copy(sector, durable[min(at, len(durable)):]):])
					}
				}
				if count++; errors.Join(os.CopyFS(image, os.DirFS(dir)), os.WriteFile(filepath.Join(image, "Data.fs"), torn, 0o600)) != nil {
					t.Error("cannot write", image)
				}
				if err := os.Truncate(filepath.Join(image, "Data.fs.filling"), journal.durable.Load()); err != nil {
					t.Error(err)
				}
			}
			durable = cached
		}
		b.must(b.copyTo(s))
		if disk.before = func() {}; !bytes.Equal(durable, b.whole) {
			t.Error("the complete copy is not durable")
		}
		kept := map[int]bool{}
		for i := range count {
			kept[b.resume(filepath.Join(images, fmt.Sprint(i)))] = true
		}
		if len(kept) < 4 {
			t.Errorf("the copies resumed only at %v", kept)
		}
	}
}

func TestByteCopyResumesAfterAFailedWrite(t *testing.T) {
	t.Parallel()
	b := newByteSource(t, filestorage.Sync, 10, 200<<10, 200<<10, 40)
	for _, once := range []bool{true, false} {
		for n, fired := int64(0), true; fired; n++ {
			dir, disk := testutil.MemoryDir(t), &filestorage.FailingFile{At: 1 << 30, Err: syscall.ENOSPC, Once: once, Short: true}
			s := b.open(dir, filestorage.Sync, func(f filestorage.File) filestorage.File { disk.File = f; return disk })
			disk.FailNext()
			disk.At += n
			err := b.copyTo(s)
			if fired = disk.Fired(); fired != (err != nil) {
				t.Errorf("call %d has failed: %v; the result is %v", n, fired, err)
			}
			s.Close()
			b.resume(dir)
		}
	}
}

func TestByteCopyRefusesAChangedPiece(t *testing.T) {
	t.Parallel()
	b := newByteSource(t, filestorage.NoSync, 100, 100)
	for _, edit := range []func(*native.Piece){func(p *native.Piece) { p.Data[120]++ }, func(p *native.Piece) { p.Pos++ }} {
		s := b.open(t.TempDir(), filestorage.NoSync, nil)
		if err := b.copyTo(s, edit); err == nil || len(b.contents(s)) != 4 {
			t.Errorf("the target has %d bytes: %v", len(b.contents(s)), err)
		}
	}
}

func TestByteCopyWithoutSumsContinuesOnlyItsOwnBytes(t *testing.T) {
	t.Parallel()
	b := newByteSource(t, filestorage.NoSync, 9000)
	s := b.open(testutil.MemoryDir(t), filestorage.NoSync, nil)
	b.must(b.copyTo(s))
	put(t, b.s, 1, strings.Repeat("y", 9000))
	longer := b.contents(b.s)
	for _, at := range []int{1000, 8900} { // in a complete block, and in the last
		other := bytes.Clone(longer)
		other[at]++
		b.dropSums(other)
		if b.must(b.copyTo(s)); !bytes.Equal(b.contents(s), b.whole) {
			t.Fatalf("the copy has continued a file that differs at %d", at)
		}
	}
	b.dropSums(longer)
	if b.must(b.copyTo(s)); !bytes.Equal(b.contents(s), longer) {
		t.Error("the copy has not continued")
	}
}
