package filestorage_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io/fs"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/disk/savedlog"
	"github.com/zeoraid/raidstorage/storage"
)

// interruptedRound returns a file whose second transaction has status 'c', although the third is finished.
func interruptedRound(t *testing.T) []byte {
	content, ends, _ := history(t)
	content[ends[1]+inTxnStatus] = 'c'
	return content
}

// Commits would otherwise build on data that a power failure can still take back.
func TestOpenFailsUnlessItHasMadeTheLogDurable(t *testing.T) {
	t.Parallel()
	_, sealed := sealedFile(t)
	for name, content := range map[string][]byte{
		"a new file":           nil,
		"no index":             sealed,
		"a torn tail":          sealed[:len(sealed)-5],
		"an interrupted round": interruptedRound(t),
	} {
		for n := 0; ; n++ {
			f := &scriptedLog{durable: bytes.Clone(content)}
			fired := f.failOnce(n, errScripted, "write", "truncate", "sync")
			s, err := f.open(t, fileWith(t, content), filestorage.Options{})
			if !fired() {
				succeed(t, err)
				f.wantDurable(t, s)
				break
			}
			if !errors.Is(err, errScripted) {
				t.Errorf("%s, call %d fails: Open returns %v", name, n, err)
			}
		}
	}
}

// After a failed fsync, the page cache has data that no later fsync writes.
func TestOpenWritesWhatOnlyThePageCacheMayHave(t *testing.T) {
	t.Parallel()
	_, sealed := sealedFile(t)
	s := temp(t)
	for oid := range storage.OID(100) {
		put(t, s, oid, "data")
	}
	round, unfinished := read(t, s.Name()), read(t, s.Name())
	for _, pos := range offsetsOf(round).Txn[1:101] {
		unfinished[pos+inTxnStatus] = 'c'
	}
	for name, c := range map[string]struct{ cache, disk []byte }{
		"the last transaction":          {sealed, sealed[:offsetsOf(sealed).Txn[3]]},
		"the statuses of a large round": {round, unfinished},
	} {
		t.Run(name, func(t *testing.T) {
			f := &scriptedLog{durable: bytes.Clone(c.disk)}
			s, err := f.open(t, fileWith(t, c.cache), filestorage.Options{})
			succeed(t, err)
			f.wantDurable(t, s)
		})
	}
}

// A bad sector excuses only a write that changes nothing, and only in a mirror, which can replace the file.
func TestOpenExcusesAFailedWriteOnlyIfTheDiskHasItsBytes(t *testing.T) {
	t.Parallel()
	_, sealed := sealedFile(t)
	for name, c := range map[string]struct {
		content              []byte
		mirrored, unreadable bool
	}{
		"a status that changes": {interruptedRound(t), true, true},
		"a readable sector":     {sealed, true, false},
		"no mirror":             {sealed, false, true},
	} {
		written := false
		f := &scriptedLog{before: func(call logCall) error {
			written = written || call.kind == "write"
			if call.kind == "write" || call.kind == "read" && call.from == 0 && written && c.unreadable {
				return syscall.EIO
			}
			return nil
		}}
		if c.mirrored {
			f.peers = new(logPeers)
		}
		if _, err := f.open(t, fileWith(t, c.content), filestorage.Options{}); !errors.Is(err, syscall.EIO) {
			t.Errorf("%s: Open returns %v", name, err)
		}
	}
}

func TestOpenLeavesAShortFileOfAnotherKindAlone(t *testing.T) {
	t.Parallel()
	wantRefused(t, fileWith(t, []byte("1234")), "not a FileStorage")
}

// The file and its blobs may belong to different histories until the restore completes.
func TestFileThatARestoreIsReplacingIsNeitherOpenedNorFollowed(t *testing.T) {
	t.Parallel()
	w, r := followed(t)
	put(t, w, 1, "before")
	follow(t, r)
	content, _, _ := history(t)
	succeed(t, w.Close(), os.Rename(fileWith(t, content), w.Name()))
	write(t, w.Name()+savedlog.InstallingSuffix, nil)
	_, err := new(scriptedLog).open(t, w.Name(), filestorage.Options{})
	for _, err := range []error{err, r.Follow(t.Context())} {
		if err == nil || !strings.Contains(err.Error(), "a restore has not finished") {
			t.Errorf("got %v", err)
		}
	}
	if got := current(t, r, 1); got != "before" {
		t.Errorf("the follower has %q", got)
	}
}

// Without its journal, the unconfirmed transactions of a byte copy look like an interrupted group commit.
func TestOpenFinishesNoTransactionWhileTheJournalOfACopyIsUnreadable(t *testing.T) {
	t.Parallel()
	content := interruptedRound(t)
	path := fileWith(t, content)
	mkdir(t, path+".filling")
	if _, err := new(scriptedLog).open(t, path, filestorage.Options{}); err == nil || !bytes.Equal(read(t, path), content) {
		t.Errorf("Open returns %v, or has changed the file", err)
	}
}

// A finished transaction vouches for the undecided one before it only if it was written later.
func TestOlderTransactionDoesNotCommitAnUndecidedOne(t *testing.T) {
	t.Parallel()
	s := temp(t)
	for _, tid := range []storage.TID{100, 300, 200} {
		finish(t, stageCopy(t, s, storage.Meta{TID: tid, StepsBack: true}, storage.Record{OID: 1, Data: []byte("data")}))
	}
	content := read(t, s.Name())
	content[offsetsOf(content).Txn[2]+inTxnStatus] = 'c'
	wantRefused(t, fileWith(t, content), "zeoraid fs recover")
}

// Sorted records explain a wrong checksum only if nothing else is wrong with any of the transactions.
func TestDamageInAFileWithReorderedRecordsIsRefused(t *testing.T) {
	t.Parallel()
	for name, damage := range map[string]func(b []byte, records []int){
		"a pickle without its end": func(b []byte, records []int) { b[records[1]-1] = 0 },
		"a pickle that ends early": func(b []byte, records []int) { copy(b[records[0]+inRecData:], "N.N.") },
		"an oid out of order":      func(b []byte, records []int) { b[records[0]+7] = 99 },
	} {
		t.Run(name, func(t *testing.T) {
			content := roundTripped(t, "", 3, 3, 3)
			damage(content, offsetsOf(content).Records[1])
			wantRefused(t, fileWith(t, content), "a crash does not explain")
		})
	}
}

// An index promises that the log is durable, and lets the next Open skip its checks (rule X2).
func TestNoIndexCoversTransactionsThatMayNotBeDurable(t *testing.T) {
	t.Parallel()
	for name, failing := range map[string]func(s *filestorage.Storage) error{
		"Flush":  func(s *filestorage.Storage) error { return s.Flush(t.Context()) },
		"a save": func(s *filestorage.Storage) error { _, err := filestorage.SaveIndexNow(s); return err },
		"Close":  (*filestorage.Storage).Close,
	} {
		for _, durability := range []filestorage.Durability{filestorage.Sync, filestorage.NoSync} {
			if name == "a save" && durability == filestorage.NoSync {
				continue // it promises nothing
			}
			s, f := openScripted(t, nil, filestorage.Options{Durability: durability})
			finish(t, stageCopy(t, s, storage.Meta{TID: 100, Deferred: true}, storage.Record{OID: 1, Data: []byte("data")}))
			f.failOnce(0, syscall.EIO, "sync")
			if failing(s) == nil {
				t.Errorf("%s, durability %v: no error", name, durability)
			}
			_, _ = filestorage.SaveIndexNow(s)
			_ = s.Close()
			if _, err := os.Stat(s.Name() + ".index"); !errors.Is(err, fs.ErrNotExist) {
				t.Errorf("%s, durability %v: there is an index (%v)", name, durability, err)
			}
		}
	}
}

func TestFlushAndCloseMakeAnUnsyncedStorageDurable(t *testing.T) {
	t.Parallel()
	s, f := openScripted(t, nil, filestorage.Options{Durability: filestorage.NoSync})
	put(t, s, 1, "one")
	succeed(t, s.Flush(t.Context()))
	f.wantDurable(t, s)
	put(t, s, 2, "two")
	succeed(t, s.Close())
	f.wantDurable(t, s)
}

// The index may have been saved while the files were on another disk.
func TestOpenWritesTheLastStatusAgainDespiteAnIndex(t *testing.T) {
	t.Parallel()
	s := unindexed(t)
	put(t, s, 1, "one")
	succeed(t, s.Close())
	f := &scriptedLog{durable: read(t, s.Name())}
	f.durable[offsetsOf(f.durable).Txn[1]+inTxnStatus] = 'c'
	s, err := f.open(t, s.Name(), filestorage.Options{})
	succeed(t, err)
	f.wantDurable(t, s)
}

// They may be the rest of a longer transaction that was aborted.
func TestStrayBytesDoNotCommitAnUndecidedTransaction(t *testing.T) {
	t.Parallel()
	content, ends, dumps := history(t)
	content[ends[2]+inTxnStatus] = 'c'
	reopen(t, append(content, strings.Repeat("garbage ", 9)...), ends[2], dumps[2])
}

// A copy or a backup from the reader would silently end before the round.
func TestReaderRefusesAGapBehindAnInterruptedRound(t *testing.T) {
	t.Parallel()
	s := temp(t)
	for oid := range storage.OID(5) {
		put(t, s, oid, "data")
	}
	content := read(t, s.Name())
	at := offsetsOf(content).Txn
	content[at[2]+inTxnStatus] = 'c'
	_, err := new(scriptedLog).open(t, fileWith(t, slices.Delete(content, at[4], at[5])), filestorage.Options{ReadOnly: true})
	wantErr[*storage.CorruptError](t, err)
}

// Python copies the checksum with the extension, even if it changes the records.
func TestChecksumDoesNotApplyAfterPythonHasChangedItsTransaction(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(b []byte, txn, record int) []byte{
		"packed": func(b []byte, txn, record int) []byte {
			b[txn+inTxnStatus] = byte(storage.StatusPacked)
			clear(b[record+inRecPrev:][:8])
			return b
		},
		"converted to longer data": func(b []byte, txn, record int) []byte {
			b = slices.Insert(b, record+inRecData, 'x')
			for _, length := range []int{txn + 8, record + inRecSize, len(b) - 8} {
				binary.BigEndian.PutUint64(b[length:], binary.BigEndian.Uint64(b[length:])+1)
			}
			return b
		},
	} {
		s := unindexed(t)
		put(t, s, 1, "one")
		tid := put(t, s, 1, "two")
		content := read(t, s.Name())
		at := offsetsOf(content)
		s = openFor(t, fileWith(t, change(content, at.Txn[2], at.Records[2][0])), filestorage.Options{})
		if s.Repaired() != nil || markedAsDamaged(t, s, tid) {
			t.Errorf("%s: it counts as damaged, or was cut off: %+v", name, s.Repaired())
		}
	}
}

// Python 2 refuses a file with the other magic.
func TestOnlyTheFirstTransactionSetsThePythonVersion(t *testing.T) {
	t.Parallel()
	s := temp(t)
	finish(t, stageCopy(t, s, storage.Meta{TID: 100, Python2: true}, storage.Record{OID: 1, Data: []byte("copied")}))
	if put(t, s, 2, "committed"); !bytes.HasPrefix(read(t, s.Name()), []byte("FS21")) {
		t.Errorf("the file begins with %.4q", read(t, s.Name()))
	}
}
