package filestorage_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/filestorage/internal/logtest"
	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/internal/replica/sumkeeper"
	"github.com/zeoraid/raidstorage/storage"
)

func prefixOfLog(l *logtest.Log) native.Prefix {
	prefix, err := native.Of(l.Storage).Bytes.Prefix(l.T.Context())
	l.Must(err)
	return prefix
}

// piecesFor returns what source offers to target, up to any error.
func piecesFor(target, source *logtest.Log, through storage.TID) (pieces []native.Piece) {
	for p, err := range native.Of(source.Storage).Bytes.ReadBytes(source.T.Context(), prefixOfLog(target), through) {
		if p.Data = bytes.Clone(p.Data); err == nil {
			pieces = append(pieces, p)
		}
	}
	return pieces
}

func appendPieces(target *logtest.Log, pieces []native.Piece) error {
	_, err := native.Of(target.Storage).Bytes.AppendBytes(target.T.Context(), slices.Values(pieces))
	return err
}

func copyLogBytes(target, source *logtest.Log) {
	target.Must(appendPieces(target, piecesFor(target, source, storage.MaxTID)))
}

// The target would give these bytes valid sums.
func TestByteCopyEndsBeforeWhatNothingVouchesFor(t *testing.T) {
	t.Parallel()
	unsummed := func(l *logtest.Log, change func()) { l.Restart(func() { change(); remove(t, l.Path+".sums") }) }
	misdirect := func(l *logtest.Log, third int, status string) {
		unsummed(l, func() {
			records := offsetsOf(read(t, l.Path)).Records
			l.Write(records[3][0]+inRecPrev, binary.BigEndian.AppendUint64(nil, uint64(records[2][0])))
			l.Write(third+inTxnStatus, []byte(status))
		})
	}
	for name, c := range map[string]struct {
		durability filestorage.Durability
		spoil      func(l *logtest.Log, third int) // gets the position of the transaction of object 2
	}{
		"lost block":      {filestorage.NoSync, func(l *logtest.Log, _ int) { l.Rot("second") }},
		"failed checksum": {filestorage.Sync, func(l *logtest.Log, _ int) { unsummed(l, func() { l.Rot("second") }) }},
		"undone": {filestorage.NoSync, func(l *logtest.Log, third int) {
			unsummed(l, func() { l.Write(third+inTxnStatus, []byte("u")) })
		}},
		"wrong pointer":                         {filestorage.NoSync, func(l *logtest.Log, third int) { misdirect(l, third, " ") }},
		"wrong pointer in a packed transaction": {filestorage.NoSync, func(l *logtest.Log, third int) { misdirect(l, third, "p") }},
		"appended by another program": {filestorage.NoSync, func(l *logtest.Log, third int) {
			whole := read(t, l.Path)
			last, _ := l.LastTID(t.Context())
			l.Must(l.TruncateAfter(t.Context(), serialOf(t, l.Storage, 1), last))
			l.Restart(func() { l.Write(third, whole[third:]) })
			l.Adopt(sumkeeper.Verification{Agreed: true, Except: []uint64{uint64(serialOf(t, l.Storage, 2))}})
		}},
	} {
		t.Run(name, func(t *testing.T) {
			source, target := logtest.New(t, c.durability), logtest.New(t, filestorage.NoSync)
			source.PutAccounts()
			third := offsetsOf(read(t, source.Path)).Txn[3]
			c.spoil(source, third)
			if copyLogBytes(target, source); len(read(t, target.Path)) > third {
				t.Errorf("%d bytes were copied, of which %d are sound", len(read(t, target.Path)), third)
			}
		})
	}
}

func TestByteCopyEndsAtTheRequestedTransaction(t *testing.T) {
	t.Parallel()
	source, target := logtest.New(t, filestorage.NoSync), logtest.New(t, filestorage.NoSync)
	acknowledged := put(t, source.Storage, 1, "acknowledged")
	put(t, source.Storage, 1, "in doubt")
	target.Must(appendPieces(target, piecesFor(target, source, acknowledged)))
	target.WantData(1, "acknowledged")
}

func TestByteCopyContinuesNoOtherLog(t *testing.T) {
	t.Parallel()
	source, target := logtest.New(t, filestorage.NoSync), logtest.New(t, filestorage.NoSync)
	for l, data := range map[*logtest.Log]string{source: "source", target: "target"} {
		commit(t, l.Storage, storage.Meta{TID: 1000}, func(txn storage.Txn) error { return txn.Store(t.Context(), 1, 0, []byte(data)) })
	}
	put(t, source.Storage, 2, "later")
	if pieces := piecesFor(target, source, storage.MaxTID); len(pieces) > 0 {
		t.Errorf("the source offers %d pieces", len(pieces))
	}
}

func TestByteCopyAppendsNothingThatItCannotComplete(t *testing.T) {
	t.Parallel()
	for name, edit := range map[string]func(blob, txn *native.Piece){
		"unreachable blob": func(blob, _ *native.Piece) {
			blob.Record.OpenBlob = func(context.Context) (io.ReadCloser, error) { return nil, syscall.ECONNRESET }
		},
		"damaged in transit": func(_, txn *native.Piece) { txn.Data[len(txn.Data)-10]++ },
		"another offset":     func(_, txn *native.Piece) { txn.Pos, txn.Last = 0, 0 },
		"tid out of order": func(_, txn *native.Piece) {
			txn.Data = bytes.ReplaceAll(txn.Data, txn.Data[:8], append(make([]byte, 7), 1))
			txn.Sum = datafs.AddSum(0, txn.Data)
		},
	} {
		t.Run(name, func(t *testing.T) {
			source, target := newLogWithBlobDir(t, filestorage.NoSync), newLogWithBlobDir(t, filestorage.NoSync)
			put(t, source.Storage, 1, "first")
			copyLogBytes(target, source)
			before := read(t, target.Path)
			putBlob(t, source.Storage, 2, "contents")
			pieces := piecesFor(target, source, storage.MaxTID)
			edit(&pieces[0], &pieces[1])
			if err := appendPieces(target, pieces); err == nil || !bytes.Equal(read(t, target.Path), before) {
				t.Errorf("the target has changed, or the copy has succeeded: %v", err)
			}
		})
	}
}

// fillJournalWatcher records whether the journal of a byte copy was there at each fsync of its directory.
type fillJournalWatcher struct {
	filestorage.DirOps
	journal string
	present []bool
}

func (d *fillJournalWatcher) SyncDir(path string) error {
	_, err := os.Stat(d.journal)
	d.present = append(d.present, err == nil)
	return d.DirOps.SyncDir(path)
}

// Without the journal, a power cut leaves a log that does not open. With one that returns, Open may cut off later commits.
func TestCreationAndRemovalOfAByteCopysJournalAreDurable(t *testing.T) {
	t.Parallel()
	source, target := logtest.New(t, filestorage.NoSync), logtest.New(t, filestorage.Sync)
	put(t, source.Storage, 1, "first")
	disk := &fillJournalWatcher{DirOps: filestorage.OSDir(), journal: target.Path + ".filling"}
	target.SetDir(disk)
	if copyLogBytes(target, source); !slices.Contains(disk.present, true) || disk.present[len(disk.present)-1] {
		t.Errorf("the journal was there at the fsyncs: %v", disk.present)
	}
}

// killedAfterTheCopy keeps the journal of a byte copy, and saves no sums.
type killedAfterTheCopy struct{ filestorage.DirOps }

func (killedAfterTheCopy) Remove(string) error         { return nil }
func (killedAfterTheCopy) Rename(string, string) error { return syscall.EIO }

func TestJournalOfAByteCopyGivesSumsOnlyToTheBytesThatWereCopied(t *testing.T) {
	t.Parallel()
	for _, decays := range []bool{false, true} {
		source, target := logtest.New(t, filestorage.NoSync), logtest.New(t, filestorage.NoSync)
		put(t, source.Storage, 1, "first balance")
		copyLogBytes(target, source)
		put(t, source.Storage, 2, "second balance")
		target.SetDir(killedAfterTheCopy{filestorage.OSDir()})
		copyLogBytes(target, source)
		if _ = target.Close(); decays { // it cannot save the index
			target.Rot("second")
		}
		target.Must(target.Open())
		if c := target.Coverage(); (c.Covered < c.Bytes) != decays || c.UncomparedImport != decays {
			t.Errorf("damaged: %t, coverage %+v", decays, c)
		}
	}
}

func TestCopyIsNotSettledWhileAnyOfTheLogIsInDoubt(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		spoil    func(*logtest.Log)
		isSource bool
	}{
		"tail without sums": {spoil: func(l *logtest.Log) {
			l.Restart(func() { l.AsOtherProgram(func(s *filestorage.Storage) { put(t, s, 3, "more") }) })
		}},
		"lost block":             {spoil: func(l *logtest.Log) { l.Rot("first"); l.WantDamaged(1, "#irst balance") }},
		"index was not examined": {func(*logtest.Log) {}, true},
	} {
		t.Run(name, func(t *testing.T) {
			l := logtest.New(t, filestorage.NoSync)
			l.PutAccounts()
			copied := sumkeeper.Copy(prefixOfLog(l))
			l.Must(native.Of(l.Storage).Sums.MarkTarget(t.Context()))
			c.spoil(l)
			settle := native.Of(l.Storage).Sums.SettleTarget
			if c.isSource {
				settle = native.Of(l.Storage).Sums.SettleSource
			}
			if settled, err := settle(t.Context(), copied); settled || err != nil || !l.Coverage().UncomparedImport {
				t.Errorf("settled: %t, %v", settled, err)
			}
		})
	}
}

// A file that a crash has left must not become the blob of a plain record, but may be the last copy of a lost blob.
func TestResyncRemovesAFileUnderItsNameOnlyForARecordThatIsNoBlob(t *testing.T) {
	t.Parallel()
	const written, undone = 1000, 2000
	for data, stays := range map[string]bool{blobRecord: true, ".e encrypted": true, "\x80\x03cplain\nObject\n.N.": false} {
		source := logtest.New(t, filestorage.NoSync)
		for _, rec := range []storage.Record{{TID: written}, {TID: undone, DataTID: written}} {
			rec.OID, rec.Data = 1, []byte(data)
			commit(t, source.Storage, storage.Meta{TID: rec.TID}, func(txn storage.Txn) error { return txn.Restore(t.Context(), rec) })
		}
		for _, asBytes := range []bool{false, true} {
			target := newLogWithBlobDir(t, filestorage.NoSync)
			path := func(tid storage.TID) string { return filepath.Join(target.Opts.BlobDir, bushyPath(1, tid)) }
			mkdir(t, filepath.Dir(path(written)))
			write(t, path(written), []byte("left"))
			if write(t, path(undone), []byte("left")); asBytes {
				copyLogBytes(target, source)
			} else {
				source.CopyTo(target)
			}
			for tid, want := range map[storage.TID]bool{written: stays, undone: stays || asBytes} { // which does not follow back pointers
				if _, err := os.Stat(path(tid)); errors.Is(err, os.ErrNotExist) == want {
					t.Errorf("record %q at %v, as bytes %t: the file stays: %t", data, tid, asBytes, !want)
				}
			}
		}
	}
}

// A truncation drops the sum of a block that fails it, so the sums can end within a transaction.
func TestByteCopyEndsBeforeATransactionWhoseEndLacksSums(t *testing.T) {
	t.Parallel()
	source, target := logtest.New(t, filestorage.NoSync), logtest.New(t, filestorage.NoSync)
	large := put(t, source.Storage, 1, region+"the end")
	last := put(t, source.Storage, 2, "truncated")
	source.Rot("the end")
	source.Must(source.TruncateAfter(t.Context(), large, last))
	source.Restart(func() {})
	source.Adopt(sumkeeper.Verification{Agreed: true, Except: []uint64{uint64(large)}})
	if copyLogBytes(target, source); len(read(t, target.Path)) > datafs.MagicLen {
		t.Error("the damage was copied")
	}
}

// failingFillJournal fails the fsyncs of a byte copy's journal after the first.
type failingFillJournal struct {
	filestorage.DirOps
	filestorage.File
	syncs   int
	closing func()
}

func (j *failingFillJournal) Create(path string) (_ filestorage.File, err error) {
	if filepath.Ext(path) != ".filling" {
		return j.DirOps.Create(path)
	}
	j.File, err = j.DirOps.Create(path)
	return j, err
}

func (j *failingFillJournal) Sync() error {
	if j.syncs++; j.syncs > 1 {
		return syscall.EIO
	}
	return nil
}

func (j *failingFillJournal) Close() error {
	j.closing()
	return j.File.Close()
}

func TestByteCopyCommitsNothingAfterAFailedSync(t *testing.T) {
	t.Parallel()
	for _, ofBlobs := range []bool{false, true} {
		source, target := newLogWithBlobDir(t, filestorage.NoSync), newLogWithBlobDir(t, filestorage.Sync)
		if putBlob(t, source.Storage, 1, "contents"); ofBlobs {
			filestorage.FailSyncsOfBlobDirectories(target.Storage)
		} else {
			target.SetDir(&failingFillJournal{DirOps: filestorage.OSDir(), closing: func() {
				if read(t, target.Path)[datafs.MagicLen+inTxnStatus] != 'c' {
					t.Error("a crash would leave a finished transaction that may be torn")
				}
			}})
		}
		err := appendPieces(target, piecesFor(target, source, storage.MaxTID))
		if last, _ := target.LastTID(t.Context()); err == nil || last != 0 || len(read(t, target.Path)) > datafs.MagicLen {
			t.Errorf("of the blobs: %t; the log has %d bytes up to %v: %v", ofBlobs, len(read(t, target.Path)), last, err)
		}
	}
}
