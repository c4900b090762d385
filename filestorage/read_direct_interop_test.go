//go:build interop && linux

package filestorage_test

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/internal/testkit/disktest"
	"github.com/zeoraid/raidstorage/storage"
)

// diskLog is a storage on a real file system, with a log of 3 MB and a blob.
type diskLog struct {
	checkedLog
	disk           *disktest.Disk
	blob, blobPath string
	blobTID        storage.TID
}

func newDiskLog(t *testing.T, disk *disktest.Disk) *diskLog {
	dir, err := os.MkdirTemp(disk.Dir, "")
	l := &diskLog{disk: disk, blob: "<blob>" + strings.Repeat("b", 3<<20)}
	l.T, l.Path, l.Opts.BlobDir = t, filepath.Join(dir, "Data.fs"), filepath.Join(dir, "blobs")
	l.Must(err)
	l.open()
	put(t, l.Storage, 1, "<record>")
	l.blobTID = putBlob(t, l.Storage, 2, l.blob)
	for oid := range storage.OID(30) {
		put(t, l.Storage, 3+oid, strings.Repeat("x", 100_000))
	}
	l.blobPath, err = l.BlobPath(t.Context(), 2, l.blobTID)
	l.Must(err)
	return l
}

// open does not wrap the file, which would hide it from direct reads.
func (l *diskLog) open() {
	ctx := openargs.With(openargs.WithPeers(l.T.Context(), &l.Peers), func(a *openargs.Args) { a.ReadTimeout = func() time.Duration { return time.Minute } })
	s, err := filestorage.Open(ctx, l.Path, l.Opts)
	l.Must(err)
	l.Storage = s
	l.T.Cleanup(func() { _ = s.Close() })
}

// addPeer gives l a copy on the same disk.
func (l *diskLog) addPeer() *diskLog {
	dir, other := filepath.Dir(l.Path), &diskLog{disk: l.disk, blob: l.blob, blobTID: l.blobTID}
	other.T, other.Path, other.Opts.BlobDir = l.T, dir+".copy/Data.fs", dir+".copy/blobs"
	other.blobPath = strings.Replace(l.blobPath, dir, dir+".copy", 1)
	l.Must(os.CopyFS(dir+".copy", os.DirFS(dir)))
	other.open()
	l.Copies, other.Copies = []*filestorage.Storage{other.Storage}, []*filestorage.Storage{l.Storage}
	return other
}

// wantRepairs reads everything under ctx, and checks that this repairs n places durably.
func (l *diskLog) wantRepairs(ctx context.Context, n int) {
	l.T.Helper()
	l.Faults = nil
	_, data, err := readFrom(ctx, l.Storage, 0)
	_, unwritten := l.disk.CachedPages(l.Path)
	blob, blobErr := readAll(l.OpenBlob(ctx, 2, l.blobTID))
	if l.Must(errors.Join(err, blobErr)); !bytes.HasPrefix(data, []byte("<record>")) || blob != l.blob {
		l.T.Error("the reader got other data")
	}
	for _, f := range l.Faults {
		if f.Outcome != heal.Repaired {
			l.T.Errorf("fault %+v", f)
		}
	}
	if len(l.Faults) != n || n > 0 && unwritten > 0 {
		l.T.Errorf("%d pages are not synced after the faults %+v; want %d repairs", unwritten, l.Faults, n)
	}
}

func (l *diskLog) wantNoBadSector() {
	l.T.Helper()
	if l.disk.HasBadSector(l.Path) || l.disk.HasBadSector(l.blobPath) {
		l.T.Error("a bad sector is left")
	}
}

// Without rule Q12: The page cache hides a bad sector from every verification, until the other disk has failed too.
func TestBadSectorsAreRewrittenFromThePageCache(t *testing.T) {
	t.Parallel()
	disk := disktest.NewSlow(t, 64<<20)
	l, direct := newDiskLog(t, disk), heal.Direct(t.Context())
	disk.BreakSectorBelow(l.Path, 1<<20, true)
	disk.BreakSectorBelow(l.blobPath, 1<<20, true)
	l.wantRepairs(t.Context(), 0)
	l.wantRepairs(direct, 2)
	l.wantNoBadSector()

	l.Must(errors.Join(l.Close(), os.Remove(l.Path+".sums")))
	l.open()
	disk.BreakSectorBelow(l.Path, 1<<20, true)
	if _, _, err := readFrom(heal.WithMode(direct, heal.Reporting), l.Storage, 0); !heal.IsConfined(err) || !disk.HasBadSector(l.Path) {
		t.Errorf("a read that only reports got %v", err)
	}
	l.wantRepairs(direct, 1)
	l.wantNoBadSector()
}

func TestDiskAndPageCacheCorrectEachOther(t *testing.T) {
	t.Parallel()
	disk := disktest.NewSlow(t, 64<<20)
	l := newDiskLog(t, disk)
	disk.ReplaceBelow("<record>", "<rotten>")
	disk.ReplaceBelow("<blob>", "<evil>")
	l.wantRepairs(heal.Direct(t.Context()), 2)
	disk.Evict()
	l.wantRepairs(t.Context(), 0)

	for path, good := range map[string]string{l.Path: "<record>", l.blobPath: "<blob>"} {
		l.Must(os.Chmod(path, 0o600))
		f, err := os.OpenFile(path, os.O_WRONLY, 0)
		l.Must(err)
		_, err = f.WriteAt([]byte("<#?!"), int64(bytes.Index(read(t, path), []byte(good))))
		l.Must(errors.Join(err, f.Sync(), f.Close()))
		disk.ReplaceBelow("<#?!", good[:4])
	}
	l.wantRepairs(t.Context(), 2)
	if !bytes.Contains(read(t, l.Path), []byte("<record>")) || string(read(t, l.blobPath)) != l.blob {
		t.Error("the page cache is still wrong")
	}
}

// btrfs serves a direct read from the page cache if the memory that receives it has never been used.
func TestBadSectorsOnBtrfsAreFoundWithFreshMemory(t *testing.T) {
	t.Parallel()
	disk := disktest.New(t, "btrfs", 120<<20)
	const size = 1 << 20
	f, err := os.Create(filepath.Join(disk.Dir, "file"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	_, err = f.WriteString(strings.Repeat("x", size/2) + "<record>" + strings.Repeat("x", size/2))
	fresh, mapErr := syscall.Mmap(-1, 0, size, syscall.PROT_READ|syscall.PROT_WRITE, syscall.MAP_PRIVATE|syscall.MAP_ANON)
	if err = errors.Join(err, mapErr, f.Sync()); err != nil {
		t.Fatal(err)
	}
	defer syscall.Munmap(fresh)
	disk.ReplaceBelow("<record>", "<rotten>")
	direct := osfile.NewDirect(f)
	defer direct.Close()
	if n, err := direct.ReadAt(fresh, 0); n != size/2 || !osfile.IsBadSector(err) {
		t.Errorf("read %d bytes, with the error %v", n, err)
	}
}

func TestBadSectorsDoNotHideTheirNeighbors(t *testing.T) {
	t.Parallel()
	disk := disktest.NewSlow(t, 128<<20)
	for _, ctx := range []context.Context{t.Context(), heal.Direct(t.Context())} {
		a := newDiskLog(t, disk)
		both := []*diskLog{a, a.addPeer()}
		for i, l := range both {
			for _, off := range []int64{0x150000, 0x1d0000} {
				disk.BreakSectorBelow(l.Path, off+int64(i)*110_000, false)
				disk.BreakSectorBelow(l.blobPath, off+int64(i)*110_000, false)
			}
		}
		for _, l := range both {
			l.wantRepairs(ctx, 3)
			l.wantNoBadSector()
			l.wantRepairs(t.Context(), 0)
		}
	}
}

func TestBadSectorsInTheLastBlockAreRewrittenInPlace(t *testing.T) {
	t.Parallel()
	disk := disktest.NewSlow(t, 64<<20)
	l := newDiskLog(t, disk)
	l.addPeer()
	intact := read(t, l.Path)
	size := int64(len(intact))
	disk.BreakSectorBelow(l.Path, size-1, false)
	l.wantRepairs(heal.Direct(t.Context()), 1)
	if disk.Evict(); !bytes.Equal(read(t, l.Path), intact) {
		t.Error("the log has changed")
	}

	// A crash before the truncation leaves the padding.
	l.Must(errors.Join(l.Close(), os.Truncate(l.Path, size-size%logfile.BlockSize+logfile.BlockSize)))
	if l.open(); !bytes.Equal(read(t, l.Path), intact) {
		t.Error("the log has changed after a crash")
	}

	disk.BreakSectorBelow(l.Path, size-1, false)
	put(t, l.Storage, 99, "a commit meets it first")
	l.wantNoBadSector()
	l.wantRepairs(heal.Direct(t.Context()), 0)
}
