package filestorage_test

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
)

// noSpaceToOverwrite fails the changes of the first size bytes, as a full copy-on-write file system may.
func noSpaceToOverwrite(size int) func(logCall) error {
	return func(c logCall) error {
		if c.kind == "write" && c.from < int64(size) {
			return syscall.ENOSPC
		}
		return nil
	}
}

// openedWithoutSpace returns a storage that could not write its last transaction again, which the disk lacks.
func openedWithoutSpace(t *testing.T) (*filestorage.Storage, *scriptedLog) {
	path, content := sealedFile(t)
	write(t, path, content)
	f := &scriptedLog{before: noSpaceToOverwrite(len(content)), durable: content[:offsetsOf(content).Txn[3]]}
	s, err := f.open(t, path, filestorage.Options{})
	succeed(t, err)
	return s, f
}

func TestOpenOnAFullDiskServesOnlyWhatIsFinishedAndSynced(t *testing.T) {
	t.Parallel()
	_, sealed := sealedFile(t)
	for name, c := range map[string]struct {
		content          []byte
		write, firstSync error
	}{
		"no space for a status":               {interruptedRound(t), syscall.ENOSPC, nil},
		"no space for the fsync":              {sealed, nil, syscall.ENOSPC},
		"no space, and the fsync fails after": {sealed, syscall.ENOSPC, syscall.EIO},
	} {
		f := new(scriptedLog)
		f.before = func(call logCall) error {
			if call.kind == "sync" && f.syncs == 1 {
				return c.firstSync
			}
			return map[string]error{"write": c.write}[call.kind]
		}
		if _, err := f.open(t, fileWith(t, c.content), filestorage.Options{}); err == nil {
			t.Errorf("%s: the file was opened", name)
		}
	}
}

func TestNoCommitBuildsOnATailThatAFullDiskMayLack(t *testing.T) {
	t.Parallel()
	for name, create := range map[string]func(*testing.T, storage.Storage, storage.OID) error{"vote": tryCreate, "batch": tryBatch} {
		t.Run(name, func(t *testing.T) {
			s, f := openedWithoutSpace(t)
			if err := create(t, s, 7); !errors.Is(err, syscall.ENOSPC) {
				t.Errorf("on the full disk: %v", err)
			}
			f.before = nil
			succeed(t, create(t, s, 8), s.Flush(t.Context()))
			f.wantDurable(t, s)
		})
	}
}

// A second fsync could report success without having written anything.
func TestFailedFsyncOfAPostponedRewriteEndsCommits(t *testing.T) {
	t.Parallel()
	s, f := openedWithoutSpace(t)
	f.failOnce(0, syscall.EIO, "sync")
	if err := tryCreate(t, s, 7); !errors.Is(err, syscall.EIO) {
		t.Errorf("the first commit: %v", err)
	}
	wantErr[*storage.ReadOnlyError](t, tryCreate(t, s, 8))
}

// With an index, the next Open would not write the tail again.
func TestNoIndexCoversATailThatAFullDiskMayLack(t *testing.T) {
	t.Parallel()
	s, _ := openedWithoutSpace(t)
	succeed(t, s.Close())
	if _, err := os.Stat(s.Name() + ".index"); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("there is an index (%v)", err)
	}
}

// The aborted transaction can reappear after a power failure, so its successor needs two fsyncs (rule G1).
func TestAbortThatAFullDiskPostponesPrecedesTheNextCommit(t *testing.T) {
	t.Parallel()
	s, f := openScripted(t, nil, filestorage.Options{})
	put(t, s, 1, "one")
	earlier, _ := voted(t, s, 4, 0, "synced after the abort")
	wait, err := earlier.(storage.FinishStarter).StartFinish(t.Context())
	succeed(t, err)
	txn, _ := voted(t, s, 2, 0, strings.Repeat("aborted", 100))
	f.failOnce(0, syscall.ENOSPC, "truncate")
	succeed(t, txn.Abort(t.Context()), wait(t.Context()))
	before := f.syncs
	put(t, s, 3, "three")
	if bytes.Contains(f.durable, []byte("aborted")) || f.syncs-before != 2 {
		t.Errorf("after %d fsyncs, the disk has %q", f.syncs-before, f.durable)
	}
}

// An empty transaction votes on a full disk, and is written by its finish, after the truncation of the failed write.
func TestEmptyTransactionOnAFullDiskIsSyncedBeforeItsStatus(t *testing.T) {
	t.Parallel()
	s, f := openScripted(t, nil, filestorage.Options{})
	put(t, s, 1, "one")
	f.failOnce(0, syscall.ENOSPC, "write")
	before := f.syncs
	finish(t, begin(t, s, storage.Meta{}))
	if f.wantDurable(t, s); f.syncs-before != 2 {
		t.Errorf("%d fsyncs, want 2", f.syncs-before)
	}
}

// Without the journal, the unconfirmed transactions of the copy could pass for an interrupted round (rule V18).
func TestJournalOfACopyOutlastsItsPostponedTruncation(t *testing.T) {
	t.Parallel()
	for _, syncErr := range []error{nil, syscall.EIO} {
		content, ends, _ := history(t)
		content[ends[2]+inTxnStatus] = 'c'
		path, f := fileWith(t, content), &scriptedLog{durable: content}
		write(t, path+".filling", nil)
		f.failOnce(0, syscall.ENOSPC, "truncate")
		s, err := f.open(t, path, filestorage.Options{})
		succeed(t, err)
		f.failOnce(0, syncErr, "sync")
		err = s.Flush(t.Context())
		_, gone := os.Stat(path + ".filling")
		if truncated := len(f.durable) == ends[2]; truncated != (gone != nil) || !errors.Is(err, syncErr) {
			t.Errorf("Flush returns %v; truncated on the disk: %v; the journal: %v", err, truncated, gone)
		}
	}
}
