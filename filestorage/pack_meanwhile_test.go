package filestorage_test

import (
	"bytes"
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/replica/inventory"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// packSyncFault fails the fsyncs of the file that a pack writes, once it is set.
type packSyncFault struct {
	filestorage.DirOps
	atomic.Bool
}

type packSyncFaultFile struct {
	filestorage.File
	fault *packSyncFault
}

func (d *packSyncFault) Create(path string) (filestorage.File, error) {
	f, err := d.DirOps.Create(path)
	if err != nil || !strings.HasSuffix(path, ".pack") {
		return f, err
	}
	return packSyncFaultFile{f, d}, nil
}

func (f packSyncFaultFile) Sync() error {
	if f.fault.Load() {
		return syscall.EIO
	}
	return f.File.Sync()
}

func withPackSyncFault(s *filestorage.Storage) *packSyncFault {
	d := &packSyncFault{DirOps: filestorage.OSDir()}
	s.SetDir(d)
	return d
}

// failCommit makes the fsync of a commit fail, so that its outcome is unknown.
func failCommit(t *testing.T, s *filestorage.Storage, disk *packSyncFault) {
	t.Helper()
	disk.Store(true)
	if _, err := commitErr(t, s, func(txn storage.Txn) error { return txn.Store(t.Context(), 9, 0, []byte("x")) }); err == nil {
		t.Fatal("the commit has succeeded")
	}
}

func wantPackStep(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// stageCaughtUp prepares a pack up to its switch.
func stageCaughtUp(t *testing.T, s *filestorage.Storage, through storage.TID, garbage ...storage.OID) storage.StagedPack {
	t.Helper()
	staged, err := s.StagePack(t.Context(), storage.PackOptions{Through: through, Decided: true, Garbage: garbage})
	wantPackStep(t, err)
	wantPackStep(t, staged.CatchUp(t.Context()))
	return staged
}

func decideGarbageAtOnce(context.Context) error { return nil }

// putFillers commits n objects of 60 kB in one transaction.
func putFillers(t *testing.T, s *filestorage.Storage, n storage.OID) {
	t.Helper()
	fillers := make(map[storage.OID]string)
	for i := range n {
		fillers[100+i] = storagetest.Pickled(strings.Repeat("x", 60_000))
	}
	storagetest.Commit(t, s, fillers)
}

// A backlog of this size is copied before the pack takes the commit lock.
func TestLargeBacklogThatRelinksGarbageDuringAPackIsKept(t *testing.T) {
	t.Parallel()
	s := temp(t)
	put(t, s, 1, storagetest.Pickled("item"))
	put(t, s, 0, storagetest.Pickled("old root"))
	through := put(t, s, 0, storagetest.Pickled("root"))
	root := storagetest.Pickled("root", 1)
	hooked(s, func() {
		put(t, s, 0, root)
		putFillers(t, s, 20)
	})
	pack(t, s, through, true)
	if current(t, s, 0) != root || current(t, s, 1) != storagetest.Pickled("item") {
		t.Error("the pack has lost the commit")
	}
}

func TestSwitchKeepsTheDataFileIfThePackedOneMayLackCommits(t *testing.T) {
	t.Parallel()
	type staging struct {
		*filestorage.Storage
		staged        storage.StagedPack
		packed        *packSyncFault
		through, last storage.TID
	}
	for name, meanwhile := range map[string]func(*testing.T, staging){
		"the last commit was replaced by one of its size": func(t *testing.T, s staging) {
			wantPackStep(t, s.TruncateAfter(t.Context(), s.through, s.last))
			put(t, s, 0, "other")
		},
		"the last fsync of the packed file fails": func(t *testing.T, s staging) {
			put(t, s, 0, "acknowledged")
			s.packed.Store(true)
		},
		"the data file was replaced": func(t *testing.T, s staging) {
			write(t, s.Name()+".new", []byte("another database"))
			rename(t, s.Name()+".new", s.Name())
		},
		"the pack has ended": func(t *testing.T, s staging) { wantPackStep(t, s.staged.End(t.Context())) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := staging{Storage: openFor(t, filepath.Join(t.TempDir(), "Data.fs"), filestorage.Options{})}
			put(t, s, 0, "old")
			s.through, s.last = put(t, s, 0, "packed"), put(t, s, 0, "later")
			s.packed = withPackSyncFault(s.Storage)
			s.staged = stageCaughtUp(t, s.Storage, s.through)
			meanwhile(t, s)
			want := read(t, s.Name())
			if s.staged.Switch(t.Context()) == nil {
				t.Error("the switch has succeeded")
			}
			wantPackStep(t, s.staged.End(t.Context()))
			if !bytes.Equal(read(t, s.Name()), want) {
				t.Error("the data file was overwritten")
			}
			_ = s.Close() // it may have failed
		})
	}
}

func TestSwitchKeepsADataFileWhoseLastCommitIsInDoubt(t *testing.T) {
	t.Parallel()
	disk := new(packSyncFault)
	s, err := filestorage.OpenWith(t.Context(), filepath.Join(t.TempDir(), "Data.fs"), filestorage.Options{},
		func(f filestorage.File) filestorage.File { return packSyncFaultFile{f, disk} })
	wantPackStep(t, err)
	defer s.Close()
	put(t, s, 0, "old")
	staged := stageCaughtUp(t, s, put(t, s, 0, "packed"))
	failCommit(t, s, disk)
	want := read(t, s.Name())
	if err := staged.Switch(t.Context()); err == nil || !bytes.Equal(read(t, s.Name()), want) {
		t.Errorf("the switch returned %v; want an error and an unchanged file", err)
	}
}

func TestGarbageIsNotReportedAfterATruncation(t *testing.T) {
	t.Parallel()
	s := temp(t)
	put(t, s, 1, storagetest.Pickled("item"))
	through := put(t, s, 0, storagetest.Pickled("root"))
	last := put(t, s, 0, storagetest.Pickled("root", 2))
	_, err := s.FindGarbage(t.Context(), through, func(ctx context.Context) error {
		err := s.TruncateAfter(ctx, through, last)
		put(t, s, 0, storagetest.Pickled("root", 1)) // the log has its old size again
		return err
	})
	wantErr[*storage.TIDOrderError](t, err)
}

func TestStagedPackReportsEachWayOfUsingGarbageAgain(t *testing.T) {
	t.Parallel()
	for name, use := range map[string]func(s *filestorage.Storage, change storage.TID){
		"a reference": func(s *filestorage.Storage, _ storage.TID) { put(t, s, 0, storagetest.Pickled("root", 1)) },
		"an undo":     func(s *filestorage.Storage, change storage.TID) { undoTxn(t, s, change) },
	} {
		s := temp(t)
		put(t, s, 0, storagetest.Pickled("root"))
		put(t, s, 1, storagetest.Pickled("item"))
		put(t, s, 2, storagetest.Pickled("garbage"))
		change := put(t, s, 1, storagetest.Pickled("changed item"))
		staged := stageCaughtUp(t, s, change, 1, 2)
		use(s, change)
		if linked, err := staged.Relinked(t.Context(), change, decideGarbageAtOnce); err != nil || !slices.Equal(linked, []storage.OID{1}) {
			t.Errorf("after %s, the objects in use again are %v, %v", name, linked, err)
		}
		wantPackStep(t, staged.End(t.Context()))
	}
}

func TestAbandonedPackKeepsTheOldFile(t *testing.T) {
	t.Parallel()
	s := temp(t)
	put(t, s, 0, "old")
	through := put(t, s, 0, "new")
	want := read(t, s.Name())
	pack(t, s, through, false)
	stagedPackTo(t, s, through, false)
	if got, err := os.ReadFile(s.Name() + ".old"); !bytes.Equal(got, want) {
		t.Errorf("the old file has %d of %d bytes: %v", len(got), len(want), err)
	}
}

// scanForPack makes the first pass of a pack in advance, as a mirror does.
func scanForPack(t *testing.T, s *filestorage.Storage, through, last storage.TID) inventory.LogSum {
	t.Helper()
	v, err := s.TakeInventory(t.Context(), through)
	wantPackStep(t, err)
	t.Cleanup(v.Close)
	sum, err := inventory.ScanForPack(t.Context(), v, inventory.PackScanRequest{Through: through, Last: last})
	wantPackStep(t, err)
	return sum
}

// Each change is made to two files, of which only one was scanned before.
func TestEarlyScanDoesNotChangeWhatAPackKeeps(t *testing.T) {
	t.Parallel()
	for name, meanwhile := range map[string]func(s *filestorage.Storage, tids []storage.TID) (through storage.TID){
		"nothing":              func(_ *filestorage.Storage, tids []storage.TID) storage.TID { return tids[4] },
		"an earlier pack time": func(_ *filestorage.Storage, tids []storage.TID) storage.TID { return tids[2] },
		"another pack": func(s *filestorage.Storage, tids []storage.TID) storage.TID {
			pack(t, s, tids[2], false)
			return tids[4]
		},
		"a truncation": func(s *filestorage.Storage, tids []storage.TID) storage.TID {
			wantPackStep(t, s.TruncateAfter(t.Context(), tids[3], tids[5]))
			return tids[4]
		},
	} {
		plain := temp(t)
		tids := []storage.TID{
			put(t, plain, 1, storagetest.Pickled("item")), put(t, plain, 0, storagetest.Pickled("first")),
			put(t, plain, 0, storagetest.Pickled("second")), put(t, plain, 0, storagetest.Pickled("third")),
			put(t, plain, 0, storagetest.Pickled("fourth")), put(t, plain, 0, storagetest.Pickled("fifth", 1)),
		}
		scanned := openFor(t, fileWith(t, read(t, plain.Name())), filestorage.Options{Durability: filestorage.NoSync})
		scanForPack(t, scanned, tids[4], tids[5])
		for _, s := range []*filestorage.Storage{plain, scanned} {
			pack(t, s, meanwhile(s, tids), true)
		}
		if got, want := mustDump(t, scanned), mustDump(t, plain); got != want {
			t.Errorf("after %s, the pack has left\n%s\nwant\n%s", name, got, want)
		}
	}
}

// Equal sums spare the backends of a mirror their comparison.
func TestIncompleteOrDamagedLogHasNoSum(t *testing.T) {
	t.Parallel()
	s, through := folderSite(t)
	last := serialOf(t, s, 3)
	if sum := scanForPack(t, s, through, last+1); sum.Records != 0 {
		t.Errorf("a log that lacks the last transaction has the sum %v", sum)
	}
	flipInPlace(t, s, bytes.Index(read(t, s.Name()), []byte("empty folder")), 1)
	if sum := scanForPack(t, s, through, last); sum.Records != 0 {
		t.Errorf("a damaged log has the sum %v", sum)
	}
}

// The records of a blob are all equal, so the pointer decides which contents a copy of the undo gets.
func TestUndoDuringAPackDoesNotPointToAnotherRevisionWithEqualData(t *testing.T) {
	t.Parallel()
	s := temp(t)
	put(t, s, 1, blobRecord)
	through := put(t, s, 1, blobRecord)
	hooked(s, func() { undoTxn(t, s, through) })
	pack(t, s, through, false)
	if got := repeats(t, s); len(got) > 0 {
		t.Errorf("the revision that the undo repeats is gone, but the pointers are %v", got)
	}
}

func TestRevisionOfGarbageThatAnUndoRepeatsStaysReadable(t *testing.T) {
	t.Parallel()
	s := temp(t)
	put(t, s, 0, storagetest.Pickled("root"))
	first := put(t, s, 1, storagetest.Pickled("first"))
	through := put(t, s, 1, storagetest.Pickled("second"))
	undoTxn(t, s, through)
	pack(t, s, through, true)
	if data, err := storage.LoadSerial(t.Context(), s, 1, first); string(data) != storagetest.Pickled("first") {
		t.Errorf("the revision is %q, %v", data, err)
	}
}
