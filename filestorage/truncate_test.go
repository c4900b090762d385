package filestorage_test

import (
	"bytes"
	"errors"
	"math"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/internal/base/checksum"
	"github.com/zeoraid/raidstorage/internal/disk/savedlog"
	"github.com/zeoraid/raidstorage/storage"
)

// logToTruncate returns a file of four transactions. The third is too long to be read at once.
func logToTruncate(t *testing.T) (content []byte, tids []storage.TID) {
	s := temp(t)
	for oid, data := range []string{"retained", "second", strings.Repeat("third", 10_000), "fourth"} {
		tids = append(tids, put(t, s, storage.OID(oid), data))
	}
	return read(t, s.Name()), tids
}

func TestTruncationRemovesOnlyWhatItHasSavedCompletely(t *testing.T) {
	t.Parallel()
	content, tids := logToTruncate(t)
	for n, fired := 0, true; fired; n++ {
		s, f := openScripted(t, content, filestorage.Options{Durability: filestorage.NoSync})
		reached := f.failOnce(n, errScripted, "read")
		err := s.TruncateAfter(t.Context(), tids[0], tids[3])
		if fired = reached(); err != nil {
			if !fired || !bytes.Equal(read(t, s.Name()), content) {
				t.Errorf("read %d fails: the log has changed, or the error is unexpected: %v", n, err)
			}
			continue
		}
		saved := openFor(t, s.Name()+".tr0", filestorage.Options{ReadOnly: true})
		if objects, _, _ := saved.Size(t.Context()); objects != 3 || !slices.Equal(transactionsIn(t, s), tids[:1]) {
			t.Errorf("read %d fails: %d objects are saved, and %v are retained", n, objects, transactionsIn(t, s))
		}
	}
}

// Later transactions could make the old index look valid again.
func TestTruncationWaitsForTheDurableRemovalOfTheIndex(t *testing.T) {
	t.Parallel()
	content, tids := logToTruncate(t)
	for at := int64(0); ; at++ {
		s, _ := openScripted(t, content, filestorage.Options{Durability: filestorage.NoSync})
		dir := &failingDir{DirOps: filestorage.OSDir(), at: at, err: errScripted}
		s.SetDir(dir)
		if err := s.TruncateAfter(t.Context(), tids[0], tids[3]); err == nil || !bytes.Equal(read(t, s.Name()), content) {
			t.Fatalf("call %d (%v) fails: the truncation returns %v, or has changed the log", at, dir.what.Load(), err)
		}
		if dir.what.Load() == "sync the directory" {
			return
		}
	}
}

// The removed transactions could otherwise come back, behind newer ones.
func TestTruncationIsDurableOrEndsCommits(t *testing.T) {
	t.Parallel()
	content, tids := logToTruncate(t)
	for n := 0; ; n++ {
		s, f := openScripted(t, content, filestorage.Options{})
		fired := f.failOnce(n, syscall.EIO, "truncate", "sync")
		err := s.TruncateAfter(t.Context(), tids[0], tids[3])
		if got := current(t, s, 0); got != "retained" {
			t.Errorf("call %d fails: object 0 is %q", n, got)
		}
		if !fired() {
			succeed(t, err)
			f.wantDurable(t, s)
			return
		}
		if !errors.Is(err, syscall.EIO) {
			t.Errorf("call %d fails: the truncation returns %v", n, err)
		}
		wantErr[*storage.ReadOnlyError](t, tryCreate(t, s, 9))
	}
}

// Only a full resync may give up a log that cannot be searched or iterated.
func TestPartialTruncationOfAnUnreadableLogKeepsTheEarlierTransactions(t *testing.T) {
	t.Parallel()
	for off := int64(0); off < 5*logfile.BlockSize; off += logfile.BlockSize {
		l := newCheckedLog(t, filestorage.NoSync)
		l.PutAccounts()
		l.Copies = []*filestorage.Storage{nil}
		tids, content := transactionsIn(t, l.Storage), read(t, l.Path)
		l.sector.at.Store(off)
		if err := l.TruncateAfter(t.Context(), tids[1], tids[3]); err == nil {
			content = content[:offsetsOf(content).Txn[3]]
			if saved := openFor(t, l.Path+".tr0", filestorage.Options{ReadOnly: true}); !slices.Equal(transactionsIn(t, saved), tids[2:]) {
				t.Errorf("bad sector at %d: the saved log has other transactions", off)
			}
		}
		if !bytes.Equal(read(t, l.Path), content) {
			t.Errorf("bad sector at %d: the log has %d bytes, want %d", off, len(read(t, l.Path)), len(content))
		}
	}
}

func TestUnreadableLogIsSetAsideWithItsBlobsOrNotAtAll(t *testing.T) {
	t.Parallel()
	for n, fired := 0, true; fired; n++ {
		f := &scriptedLog{peers: new(logPeers)}
		f.peers.Copies = []*filestorage.Storage{nil}
		path := filepath.Join(t.TempDir(), "Data.fs")
		s, err := f.open(t, path, filestorage.Options{Durability: filestorage.NoSync, BlobDir: path + ".blobs"})
		succeed(t, err)
		put(t, s, 2, strings.Repeat("a", 2*logfile.BlockSize))
		tid := putBlob(t, s, 1, "the blob")
		reached := f.failOnce(n, errScripted, "read")
		once := f.before
		f.before = func(c logCall) error {
			if c.kind == "read" && c.from < logfile.BlockSize {
				return syscall.EIO
			}
			return once(c)
		}
		err = s.TruncateAfter(t.Context(), 0, tid)
		if fired = reached(); err == nil || !fired {
			path += ".tr0"
		}
		if !bytes.Contains(read(t, path), []byte(blobRecord)) || string(read(t, filepath.Join(path+".blobs", bushyPath(1, tid)))) != "the blob" {
			t.Errorf("read %d fails: %s lacks the record or its blob (%v)", n, path, err)
		}
	}
}

// The pointers of such transactions do not show where the objects were before.
func TestTruncationOfDamagedOrUndoneTransactionsRestoresTheRightRevisions(t *testing.T) {
	t.Parallel()
	for name, damage := range map[string]func(b []byte, txn, record int){
		"a lost pointer": func(b []byte, _, record int) { clear(b[record+inRecPrev:][:8]) },
		"status u":       func(b []byte, txn, _ int) { b[txn+inTxnStatus] = 'u' },
	} {
		t.Run(name, func(t *testing.T) {
			s := unindexed(t)
			first := put(t, s, 1, "one")
			put(t, s, 1, "two")
			last := put(t, s, 1, "three")
			content := read(t, s.Name())
			at := offsetsOf(content)
			damage(content, at.Txn[2], at.Records[2][0])
			write(t, s.Name(), content)
			succeed(t, s.TruncateAfter(t.Context(), first, last))
			if got := current(t, s, 1); got != "one" {
				t.Errorf("object 1 is %q", got)
			}
		})
	}
}

// A saved log has no checksums of its own, so a restore from it could not notice the damage.
func TestTruncationSavesDamagedTransactionsAsDamaged(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		durability filestorage.Durability
		peers      *logPeers
	}{"a checksum in a mirror": {filestorage.Sync, new(logPeers)}, "only block sums": {filestorage.NoSync, nil}} {
		t.Run(name, func(t *testing.T) {
			s, err := (&scriptedLog{peers: c.peers}).open(t, fileWith(t, nil), filestorage.Options{Durability: c.durability})
			succeed(t, err)
			first := put(t, s, 1, strings.Repeat("a", logfile.BlockSize))
			last := put(t, s, 2, "balance")
			write(t, s.Name(), flipText(read(t, s.Name()), "balance"))
			succeed(t, s.TruncateAfter(t.Context(), first, last))
			if note, err := savedlog.ReadNote(s.Name() + ".tr0"); !note.Damaged {
				t.Errorf("the note is %+v (%v)", note, err)
			}
			if saved := openFor(t, s.Name()+".tr0", filestorage.Options{ReadOnly: true}); !markedAsDamaged(t, saved, last) {
				t.Error("the saved transaction looks intact")
			}
		})
	}
}

func markedAsDamaged(t *testing.T, s storage.Storage, tid storage.TID) (marked bool) {
	t.Helper()
	for txn, err := range s.Iterate(t.Context(), tid, tid) {
		succeed(t, err)
		marked = checksum.IsDamaged(uint64(tid), txn.Extension)
	}
	return marked
}

// The reader has found the old position, which a voted transaction takes before the disk answers.
func TestReadDuringATruncationReturnsNoUncommittedData(t *testing.T) {
	t.Parallel()
	for name, get := range map[string]func(s *filestorage.Storage) string{
		"load": func(s *filestorage.Storage) string { return current(t, s, 1) },
		"current records": func(s *filestorage.Storage) (data string) {
			for rec, err := range s.CurrentRecords(t.Context(), 1) {
				succeed(t, err)
				data += string(rec.Data)
			}
			return data
		},
		"history": func(s *filestorage.Storage) string {
			infos, err := s.History(t.Context(), 1, 1)
			succeed(t, err)
			return string(infos[0].Description)
		},
	} {
		s, f := openScripted(t, nil, filestorage.Options{Durability: filestorage.NoSync})
		stage := func(tid storage.TID, text string) storage.Txn {
			return stageCopy(t, s, storage.Meta{TID: tid, Description: []byte(text)}, storage.Record{OID: 1, Data: []byte(text)})
		}
		finish(t, stage(100, "first"))
		finish(t, stage(101, "later"))
		voted := stage(102, "voted")
		f.before = func(logCall) error {
			f.before = nil
			err := s.TruncateAfter(t.Context(), 100, 101)
			_, voteErr := voted.Vote(t.Context())
			return errors.Join(err, voteErr)
		}
		if got := get(s); got != "first" {
			t.Errorf("%s: got %q", name, got)
		}
	}
}

func TestIterationYieldsNoRecordThatHasReplacedATruncatedOne(t *testing.T) {
	t.Parallel()
	w, r := followed(t)
	stage := func(fill string) storage.Txn {
		return stageCopy(t, w, storage.Meta{TID: 101}, storage.Record{OID: 1, Data: bytes.Repeat([]byte(fill), 200<<10)})
	}
	finish(t, stage("a"))
	follow(t, r)
	for _, s := range []*filestorage.Storage{w, r} {
		for txn, err := range s.Iterate(t.Context(), 0, storage.MaxTID) {
			succeed(t, err, w.TruncateAfter(t.Context(), 0, 101))
			follow(t, r)
			finish(t, stage("b"))
			follow(t, r)
			for _, err := range txn.Records {
				wantErr[*storage.TIDOrderError](t, err)
			}
		}
	}
}

// A damaged transaction makes the truncation scan the retained ones, and the index would lack what the scan takes for torn.
func TestTruncationIsRefusedIfTheRetainedPartCannotBeIndexed(t *testing.T) {
	t.Parallel()
	s := unindexed(t)
	put(t, s, 1, "one")
	put(t, s, 2, "two")
	retained := put(t, s, 3, "three")
	last := put(t, s, 4, "damaged")
	content := flipText(read(t, s.Name()), "damaged")
	at := offsetsOf(content)
	content[at.Txn[3]+inTxnStatus] = 'c'
	write(t, s.Name(), content)
	if err := s.TruncateAfter(t.Context(), retained, last); err == nil || !bytes.Equal(read(t, s.Name()), content) {
		t.Errorf("the truncation returns %v, or has changed the log", err)
	}
}

func TestTruncationByAReaderOrBeyondTheEndChangesNothing(t *testing.T) {
	t.Parallel()
	w, r := followed(t)
	last := put(t, w, 1, "one")
	follow(t, r)
	wantErr[*storage.ReadOnlyError](t, r.TruncateAfter(t.Context(), 0, last))
	succeed(t, w.TruncateAfter(t.Context(), math.MaxUint64, last))
	if got := current(t, w, 1); got != "one" {
		t.Errorf("object 1 is %q", got)
	}
}

func TestFollowNoticesATruncationThatLeavesTheSizeAsItWas(t *testing.T) {
	t.Parallel()
	w, r := followed(t)
	first := put(t, w, 1, "one")
	last := put(t, w, 2, "two")
	follow(t, r)
	succeed(t, w.TruncateAfter(t.Context(), first, last))
	finish(t, stageCopy(t, w, storage.Meta{TID: last + 1}, storage.Record{OID: 3, Data: []byte("new")}))
	follow(t, r)
	wantSame(t, r, w)
}
