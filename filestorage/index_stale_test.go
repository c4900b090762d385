package filestorage_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io/fs"
	"os"
	"slices"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
)

// In a mirror, sums that end where the index ends excuse damage of the log, but no fault of the index.
func TestIndexThatContradictsTheLogIsIgnored(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(index map[uint64]int64, records [][]int){
		"an older revision":           func(index map[uint64]int64, records [][]int) { index[1] = int64(records[1][0]) },
		"a missing object":            func(index map[uint64]int64, _ [][]int) { delete(index, 2) },
		"an object that is not there": func(index map[uint64]int64, _ [][]int) { index[3] = index[2] },
	} {
		for _, peers := range []*logPeers{nil, new(logPeers)} {
			s := unindexed(t)
			put(t, s, 1, "old")
			put(t, s, 1, "new")
			put(t, s, 2, "two")
			want, content := mustDump(t, s), read(t, s.Name())
			records := offsetsOf(content).Records
			index := map[uint64]int64{1: int64(records[2][0]), 2: int64(records[3][0])}
			change(index, records)
			var b bytes.Buffer
			succeed(t, s.Close(), filestorage.WriteIndex(&b, index, int64(len(content))))
			write(t, s.Name()+".index", b.Bytes())
			s, err := (&scriptedLog{peers: peers}).open(t, s.Name(), filestorage.Options{})
			succeed(t, err)
			got, err := dump(t.Context(), s)
			if objects, _, _ := s.Size(t.Context()); got != want || objects != 2 {
				t.Errorf("%s, mirrored %v: %d objects (%v) in\n%s", name, peers != nil, objects, err, got)
			}
		}
	}
}

// A restored backup may end in a vote that has the size of a transaction which the index covers.
func TestIndexDoesNotCommitAnUnfinishedTransaction(t *testing.T) {
	t.Parallel()
	s := unindexed(t)
	put(t, s, 1, "committed")
	put(t, s, 1, "voted")
	succeed(t, s.Close())
	content := read(t, s.Name())
	content[offsetsOf(content).Txn[2]+inTxnStatus] = 'c'
	write(t, s.Name(), content)
	if got := current(t, openFor(t, s.Name(), filestorage.Options{}), 1); got != "committed" {
		t.Errorf("object 1 is %q", got)
	}
}

// A crash between the two renames of a save leaves newer sums beside the older index.
func TestSumsThatAreAheadOfTheIndexDoNotDisorderTheTIDs(t *testing.T) {
	t.Parallel()
	l := newCheckedLog(t, filestorage.Sync)
	put(t, l.Storage, 1, "one")
	var index []byte
	l.Restart(func() { index = read(t, l.Path+".index") })
	put(t, l.Storage, 2, "two")
	l.Restart(func() { write(t, l.Path+".index", index) })
	for txn, err := range l.Iterate(t.Context(), 0, storage.MaxTID) {
		if l.Must(err); txn.StepsBack {
			t.Errorf("transaction %v counts as out of order", txn.TID)
		}
	}
}

// A damaged oid hides its record from every load, so no read would repair it.
func TestIndexIsNeitherBuiltNorSavedFromADamagedOID(t *testing.T) {
	t.Parallel()
	for _, repairable := range []bool{true, false} {
		l, _ := accounts(t)
		l.Restart(func() {
			remove(t, l.Path+".index")
			l.Write(offsetsOf(read(t, l.Path)).Records[2][0]+7, []byte{7})
			if !repairable {
				l.Copies = nil
			}
		})
		if repairable {
			l.WantData(1, "first balance")
			continue
		}
		_, _ = filestorage.SaveIndexNow(l.Storage)
		l.Must(l.Close())
		if _, err := os.Stat(l.Path + ".index"); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("there is an index (%v)", err)
		}
	}
}

func TestCloseSavesNoIndexBesideAFileThatWasReplacedUnnoticed(t *testing.T) {
	t.Parallel()
	other, _, _ := history(t)
	for name, replace := range map[string]func(path string){
		"renamed over": func(path string) { succeed(t, os.Rename(fileWith(t, other), path)) },
		"overwritten":  func(path string) { write(t, path, other) },
	} {
		s := unindexed(t)
		put(t, s, 1, "one")
		replace(s.Name())
		succeed(t, s.Close())
		if _, err := os.Stat(s.Name() + ".index"); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("%s: there is an index (%v)", name, err)
		}
	}
}

// No object moves, but the index would end within the transactions that are committed next.
func TestIndexSaveIsDiscardedIfAnEmptyTransactionWasTruncated(t *testing.T) {
	t.Parallel()
	s := unindexed(t)
	first := put(t, s, 1, "one")
	empty := finish(t, begin(t, s, storage.Meta{}))
	s.SetDir(&indexHookDir{DirOps: filestorage.OSDir(), do: func() { succeed(t, s.TruncateAfter(t.Context(), first, empty)) }})
	if end, err := filestorage.SaveIndexNow(s); err == nil {
		t.Errorf("the index up to %d was saved", end)
	}
}

// After a crash, Open would otherwise examine those checksums together with a tail that is really torn.
func TestOpenExtendsTheIndexOverReorderedRecords(t *testing.T) {
	t.Parallel()
	content := roundTripped(t, "", 1, 3, 3)
	path := fileWith(t, content[:offsetsOf(content).Txn[2]])
	succeed(t, openFor(t, path, filestorage.Options{}).Close())
	write(t, path, content)
	s := openFor(t, path, filestorage.Options{SaveIndexAfter: -1})
	put(t, s, 9, "torn")
	left := abandon(t, path)
	write(t, left, flipText(read(t, left), "torn"))
	if r := openFor(t, left, filestorage.Options{}).Repaired(); r == nil || r.Offset != int64(len(content)) {
		t.Errorf("cut off %+v, want all from %d on", r, len(content))
	}
}

// Clients load the revisions up to the last tid, and would miss that transaction.
func TestIndexIsIgnoredIfItOverlooksATIDBeyondTheLast(t *testing.T) {
	t.Parallel()
	for name, later := range map[string]struct{ from, to storage.OID }{"superseded": {0, 1}, "before many objects": {1, 300}} {
		s := temp(t)
		put(t, s, 0, "first")
		raised := 1000 + commit(t, s, storage.Meta{}, func(txn storage.Txn) (err error) {
			for oid := later.from; oid < later.to; oid++ {
				err = errors.Join(err, txn.Store(t.Context(), oid, serialOf(t, s, oid), []byte("later")))
			}
			return err
		})
		succeed(t, s.Close())
		remove(t, s.Name()+".sums")
		content := read(t, s.Name())
		at := offsetsOf(content)
		for _, field := range []int{at.Txn[1], at.Records[1][0] + inRecTID} {
			binary.BigEndian.PutUint64(content[field:], uint64(raised))
		}
		write(t, s.Name(), content)
		if last, err := openFor(t, s.Name(), filestorage.Options{}).LastTID(t.Context()); last < raised {
			t.Errorf("%s: the last tid is %v (%v), but the log has %v", name, last, err, raised)
		}
	}
}

// Two increments of a backup have changed places. The index fits, because later transactions supersede them (rule G10).
func TestSwappedTransactionsAreRefusedDespitePythonsIndex(t *testing.T) {
	t.Parallel()
	s := temp(t)
	put(t, s, 1, "one")
	put(t, s, 2, "two")
	commit(t, s, storage.Meta{}, func(txn storage.Txn) (err error) {
		for oid := range storage.OID(300) {
			err = errors.Join(err, txn.Store(t.Context(), oid, serialOf(t, s, oid), []byte("later")))
		}
		return err
	})
	b := read(t, s.Name())
	at, index := offsetsOf(b), make(map[uint64]int64)
	for oid, pos := range at.Records[3] {
		index[uint64(oid)] = int64(pos)
	}
	path := fileWith(t, slices.Concat(b[:at.Txn[1]], b[at.Txn[2]:at.Txn[3]], b[at.Txn[1]:at.Txn[2]], b[at.Txn[3]:]))
	var encoded bytes.Buffer
	succeed(t, filestorage.WriteIndex(&encoded, index, int64(len(b))))
	write(t, path+".index", encoded.Bytes())
	wantRefused(t, path, "gap")
}
