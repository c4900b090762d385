package filestorage_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/base/checksum"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/internal/replica/recordcache"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// A copy would otherwise take an undecided transaction for committed, or end early without an error.
func TestIterationFailsAtADamagedStatusOrTID(t *testing.T) {
	t.Parallel()
	for name, damage := range map[string]func(header []byte){
		"status": func(header []byte) { header[inTxnStatus] = 'c' },
		"tid":    func(header []byte) { header[0]++ },
	} {
		t.Run(name, func(t *testing.T) {
			s := temp(t)
			put(t, s, 1, "one")
			put(t, s, 2, "two")
			last := put(t, s, 3, "three")
			content := read(t, s.Name())
			damage(content[offsetsOf(content).Txn[2]:])
			write(t, s.Name(), content)
			var failure error
			for _, failure = range s.Iterate(t.Context(), 0, last) {
			}
			wantErr[*storage.CorruptError](t, failure)
		})
	}
}

// A copy of the undo has the data itself, with a checksum of its own (rule V16).
func TestUndoThatReusesDamagedDataCountsAsDamaged(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		durability filestorage.Durability
		rotten     string
	}{
		"the data fails its checksum":    {filestorage.Sync, "balance"},
		"the data fails its block's sum": {filestorage.NoSync, "balance"},
		"a pointer on the way is unsure": {filestorage.Sync, "first undo"},
	} {
		l := newCheckedLog(t, c.durability)
		put(t, l.Storage, 1, "balance")
		var last storage.TID
		for _, description := range []string{"first undo", "second undo"} {
			changed := put(t, l.Storage, 1, strings.Repeat("a", 9000))
			last = commit(t, l.Storage, storage.Meta{Description: []byte(description)}, func(txn storage.Txn) error {
				return storage.Undo(t.Context(), txn, changed)
			})
		}
		if l.Rot(c.rotten); !markedAsDamaged(t, l.Storage, last) {
			t.Errorf("%s: the last undo looks intact", name)
		}
	}
}

// Such a transaction is not read before it is yielded, except to check it.
func TestLargeTransactionWithALostBlockCountsAsDamaged(t *testing.T) {
	t.Parallel()
	l := newCheckedLog(t, filestorage.NoSync)
	filler := strings.Repeat("a", 3<<20)
	tid := put(t, l.Storage, 1, filler+"balance"+filler)
	if l.Rot("balance"); !markedAsDamaged(t, l.Storage, tid) {
		t.Error("the transaction looks intact")
	}
}

func openWithRecordCache(ctx context.Context, path string, opts filestorage.Options) (*filestorage.Storage, error) {
	return filestorage.Open(openargs.With(ctx, func(a *openargs.Args) { a.Cache = recordcache.New(16 << 20) }), path, opts)
}

func wantCachedLoad(t *testing.T, s storage.Storage, want string) {
	t.Helper()
	if rev, err := s.LoadBefore(&recordcache.Allowing{Context: t.Context()}, 1, storage.MaxTID); string(rev.Data) != want {
		t.Errorf("got %q (%v), want %q", rev.Data, err, want)
	}
}

func TestRecordCacheDoesNotKeepDamageThatHadNoIntactCopy(t *testing.T) {
	t.Parallel()
	l, other := accounts(t)
	l.Opener, l.Copies = openWithRecordCache, nil
	l.Restart(func() {})
	l.Rot("first balance")
	if rev, err := storage.Load(&recordcache.Allowing{Context: heal.ForCopy(t.Context())}, l, 1); string(rev.Data) != "#irst balance" {
		t.Errorf("a copy gets %q, %v", rev.Data, err)
	}
	l.Copies = []*filestorage.Storage{other.Storage}
	testutil.Eventually(t, 10*time.Second, time.Millisecond, "the repair", func() bool {
		_, err := storage.Load(t.Context(), l, 1)
		return err == nil
	})
	wantCachedLoad(t, l.Storage, "first balance")
}

// An operator must see the damage before accepting it.
func TestRecordCacheDoesNotHideDataThatHasFailedItsProof(t *testing.T) {
	t.Parallel()
	s, err := openWithRecordCache(t.Context(), fileWith(t, nil), filestorage.Options{})
	succeed(t, err)
	defer s.Close()
	tid := put(t, s, 1, "balance")
	wantCachedLoad(t, s, "balance")
	write(t, s.Name(), flipText(read(t, s.Name()), "balance"))
	_, err = s.Prove(t.Context(), tid, nil)
	succeed(t, err)
	_, err = storage.Load(&recordcache.Allowing{Context: t.Context()}, s, 1)
	wantErr[*storage.CorruptError](t, err)
}

func TestRecordCacheKeepsOnlyCheckedCurrentRecordsOfItsOwnFile(t *testing.T) {
	t.Parallel()
	l := newCheckedLog(t, filestorage.Sync)
	put(t, l.Storage, 1, "earlier")
	last := put(t, l.Storage, 1, "balance")
	l.replica()
	l.Opener = openWithRecordCache
	l.Restart(func() {})
	cached := &recordcache.Allowing{Context: t.Context()}
	want := func(ctx context.Context, s storage.Storage, before storage.TID, data string) {
		t.Helper()
		if rev, err := s.LoadBefore(ctx, 1, before); !bytes.Equal(rev.Data, []byte(data)) {
			t.Errorf("got %q (%v), want %q", rev.Data, err, data)
		}
	}
	want(cached, l.Storage, last, "earlier")
	reader, err := openWithRecordCache(t.Context(), l.Path, filestorage.Options{ReadOnly: true})
	l.Must(err)
	defer reader.Close()
	l.Rot("balance")
	want(heal.ForCopy(cached), reader, storage.MaxTID, "#alance")
	want(heal.WithMode(cached, heal.Unchecked), l.Storage, storage.MaxTID, "#alance")
	want(cached, l.Storage, storage.MaxTID, "balance")
	want(cached, reader, storage.MaxTID, "balance")
}

// A resync may take a damaged transaction with its mark, but no record that is only a guess.
func TestSalvageYieldsOnlyRecordsThatSomethingConfirms(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		durability filestorage.Durability
		damage     func(b []byte, records [][]int)
		txn        int    // the one that is read, from 0
		want       string // its data, which must have the mark; empty for an error
	}{
		"the oid of the reused record": {filestorage.Sync, func(b []byte, records [][]int) { b[records[1][0]+7]++ }, 3, "one"},
		"a back pointer without a checksum": {filestorage.NoSync, func(b []byte, records [][]int) {
			binary.BigEndian.PutUint64(b[records[4][0]+inRecData:], uint64(records[2][0]))
		}, 3, ""},
		"all that ties a record to its transaction": {filestorage.Sync, func(b []byte, records [][]int) {
			clear(b[records[2][0]:][:inRecSize])
		}, 1, ""},
	} {
		s, _ := openScripted(t, nil, filestorage.Options{Durability: c.durability})
		put(t, s, 1, "one")
		put(t, s, 2, "two")
		undoTxn(t, s, put(t, s, 1, "undone"))
		tid := transactionsIn(t, s)[c.txn]
		content := read(t, s.Name())
		c.damage(content, offsetsOf(content).Records)
		write(t, s.Name(), content)
		var got string
		for txn, err := range s.Iterate(checksum.Salvaging(t.Context()), tid, tid) {
			if err != nil {
				break
			}
			for rec := range txn.Records {
				got += string(rec.Data)
			}
			if got != "" && !checksum.IsDamaged(uint64(tid), txn.Extension) {
				got += " without the mark"
			}
		}
		if got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

// After a crash, the sums from before the repair would take it for damage, and undo it.
func TestRecordRepairOutlastsAKillInAMirror(t *testing.T) {
	t.Parallel()
	l, _ := accounts(t)
	l.Restart(func() {})
	journalOf(t, l.Storage, 1, "first balance", "other balance")
	sums := read(t, l.Path+".sums")
	l.Restart(func() { write(t, l.Path+".sums", sums) })
	l.WantData(1, "other balance")
	if len(l.Faults) > 0 || l.Coverage().Rewritten {
		t.Errorf("faults %+v, coverage %+v", l.Faults, l.Coverage())
	}
}

// A file that seems rewritten loses the sums that allow the repair.
func TestDamagedTIDOfTheLastTransactionIsRepaired(t *testing.T) {
	t.Parallel()
	l := newCheckedLog(t, filestorage.Sync)
	l.PutAccounts()
	l.replica()
	intact := read(t, l.Path)
	tid := offsetsOf(intact).Txn[4] + 7
	l.Restart(func() { l.Write(tid, []byte{intact[tid] ^ 1}) })
	if _, err := l.Contents(); !bytes.Equal(read(t, l.Path), intact) {
		t.Errorf("the tid is not repaired: %v", err)
	}
}

// The sums would pass the shift off as damage, and the end of the last transaction as a torn tail (rule G10).
func TestRepeatedPartIsRefusedDespiteTheSumsAndTheIndex(t *testing.T) {
	t.Parallel()
	l, _ := accounts(t)
	l.Must(l.Close())
	b := read(t, l.Path)
	at := offsetsOf(b).Txn
	repeated := slices.Concat(b[:at[4]], b[at[3]:])
	write(t, l.Path, repeated)
	if wantErr[*storage.CorruptError](t, l.Open()); !bytes.Equal(read(t, l.Path), repeated) {
		t.Error("the file was changed")
	}
}

// A feed continues after transactions that a pack has removed, but must fail if a restore has lost them.
func TestFollowerTakesNoPackedBackupForAPack(t *testing.T) {
	t.Parallel()
	for name, lost := range map[string]func(txn storage.Txn, serial storage.TID) error{
		"a creation": func(txn storage.Txn, _ storage.TID) error { return txn.Store(t.Context(), 2, 0, []byte("two")) },
		"a deletion": func(txn storage.Txn, serial storage.TID) error { return txn.Delete(t.Context(), 1, serial) },
	} {
		w, r := followed(t)
		finish(t, stageCopy(t, w, storage.Meta{TID: 100, Status: storage.StatusPacked}, storage.Record{OID: 1, Data: []byte("one")}))
		backup := fileWith(t, read(t, w.Name()))
		last := commit(t, w, storage.Meta{}, func(txn storage.Txn) error { return lost(txn, 100) })
		succeed(t, w.Close(), r.Follow(t.Context()), os.Rename(backup, w.Name()), r.Follow(t.Context()))
		if got, err := r.LastTID(t.Context()); got != 100 {
			t.Errorf("%s at %v is lost, but the last tid is %v (%v)", name, last, got, err)
		}
	}
}
