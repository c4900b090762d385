package filestorage_test

import (
	"bytes"
	"errors"
	"os"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/base/checksum"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/storage"
)

// inPlaceChange prepares a storage, and returns a change of its last transaction.
type inPlaceChange func(t *testing.T, s *filestorage.Storage) func() error

func inPlaceChanges() map[string]inPlaceChange {
	return map[string]inPlaceChange{
		"other replicas outvote a record": func(t *testing.T, s *filestorage.Storage) func() error {
			tid := put(t, s, 2, "text")
			return func() error { _, err := s.MendRecord(t.Context(), 2, tid, []byte("text"), []byte("test")); return err }
		},
		"an operator accepts a marked copy": func(t *testing.T, s *filestorage.Storage) func() error {
			tid := serialOf(t, s, 1) + 1
			meta := storage.Meta{TID: tid, Extension: checksum.MarkDamaged(uint64(tid), nil)}
			finish(t, stageCopy(t, s, meta, storage.Record{OID: 2, Data: []byte("text")}))
			return func() error { return native.Of(s).Certifier.Certify(t.Context(), tid) }
		},
	}
}

// A checksum that is wrong even for a moment would make Open truncate an acknowledged transaction as torn.
func TestChangeInPlaceIsDurableAndNeverLooksTorn(t *testing.T) {
	t.Parallel()
	for name, prepare := range inPlaceChanges() {
		t.Run(name, func(t *testing.T) {
			s, f := openScripted(t, nil, filestorage.Options{})
			put(t, s, 1, "one")
			change := prepare(t, s)
			f.before = func(c logCall) error {
				if c.kind != "sync" {
					return nil
				}
				for _, w := range f.pending {
					if r := repairedAs(t, w.apply(bytes.Clone(f.durable))); r != nil {
						t.Errorf("if the disk has only the write at %d, Open cuts off %+v", w.off, r)
					}
				}
				return nil
			}
			succeed(t, change())
			f.before = nil
			f.wantDurable(t, s)
		})
	}
}

func TestFailedChangeInPlaceIsReportedAndEndsCommits(t *testing.T) {
	t.Parallel()
	for name, prepare := range inPlaceChanges() {
		for n := 0; ; n++ {
			s, f := openScripted(t, nil, filestorage.Options{})
			put(t, s, 1, "one")
			change := prepare(t, s)
			fired := f.failOnce(n, errScripted, "write", "sync")
			err := change()
			if !fired() {
				break
			}
			if !errors.Is(err, errScripted) {
				t.Errorf("%s, call %d fails: got %v", name, n, err)
			}
			wantErr[*storage.ReadOnlyError](t, tryCreate(t, s, 3))
		}
	}
}

func TestRecordRepairNoticesALostWrite(t *testing.T) {
	t.Parallel()
	r := newDamagedDatabase(t, flipBit(7))
	s, f := openScripted(t, r.with(r.damaged), filestorage.Options{})
	f.before = func(c logCall) error {
		if c.kind == "sync" {
			write(t, s.Name(), r.with(r.damaged))
		}
		return nil
	}
	if _, err := r.repairRecord(s); err == nil {
		t.Error("the repair succeeds, although the record is still damaged")
	}
}

// The journal is the only backup of the old bytes.
func TestRecordRepairChangesNothingWithoutAJournal(t *testing.T) {
	t.Parallel()
	r := newDamagedDatabase(t, flipBit(7))
	s := openFor(t, r.path, filestorage.Options{})
	succeed(t, os.Rename(r.path, r.path+".away")) // the journal takes its permissions from that path
	if _, err := r.repairRecord(s); err == nil || !bytes.Equal(read(t, r.path+".away"), r.with(r.damaged)) {
		t.Errorf("the repair returns %v, or has changed the file", err)
	}
}

// journalOf repairs a record, and returns the journal that a crash would have left.
func journalOf(t *testing.T, s *filestorage.Storage, oid storage.OID, damaged, good string) []byte {
	t.Helper()
	rev, err := storage.Load(heal.ForCopy(t.Context()), s, oid)
	succeed(t, err)
	kept, err := s.MendRecord(t.Context(), oid, rev.Serial, []byte(damaged), []byte(good))
	succeed(t, err)
	return read(t, kept)
}

// A restore or a pack by Python can put another record with the same data there.
func TestRepairJournalChangesNoOtherRecordAtItsOffset(t *testing.T) {
	t.Parallel()
	logWith := func(tid storage.TID, oid storage.OID, data string) *filestorage.Storage {
		s := temp(t)
		finish(t, stageCopy(t, s, storage.Meta{TID: tid}, storage.Record{OID: oid, Data: []byte(data)}))
		return s
	}
	journal := journalOf(t, logWith(100, 1, "text"), 1, "text", "test")
	for name, other := range map[string]*filestorage.Storage{
		"object": logWith(100, 2, "text"), "transaction": logWith(101, 1, "text"), "length": logWith(100, 1, "texts"),
	} {
		content := read(t, other.Name())
		path := fileWith(t, content)
		write(t, path+".mending", journal)
		if openFor(t, path, filestorage.Options{}); !bytes.Equal(read(t, path), content) {
			t.Errorf("a record of another %s was changed", name)
		}
	}
}

func TestRepairJournalExcusesOnlyTheChecksumOfItsTransaction(t *testing.T) {
	t.Parallel()
	s := unindexed(t)
	put(t, s, 1, "one")
	put(t, s, 2, "balance")
	repaired := read(t, s.Name())
	write(t, s.Name(), flipText(repaired, "balance"))
	journal := journalOf(t, s, 2, "calance", "balance")
	put(t, s, 3, "torn")
	for name, content := range map[string][]byte{"last": repaired, "before a torn one": flipText(read(t, s.Name()), "torn")} {
		path := fileWith(t, flipText(content, "balance"))
		write(t, path+".mending", journal)
		if openFor(t, path, filestorage.Options{}); !bytes.Equal(read(t, path), repaired) {
			t.Errorf("%s: Open leaves %q", name, read(t, path))
		}
	}
}

func TestRepairOfOneRecordDoesNotHideTheDamageOfAnother(t *testing.T) {
	t.Parallel()
	s := unindexed(t)
	tid := commit(t, s, storage.Meta{}, func(txn storage.Txn) error {
		return errors.Join(txn.Store(t.Context(), 1, 0, []byte("balance")), txn.Store(t.Context(), 2, 0, []byte("debt")))
	})
	write(t, s.Name(), flipText(flipText(read(t, s.Name()), "balance"), "debt"))
	if journalOf(t, s, 1, "calance", "balance"); !markedAsDamaged(t, s, tid) {
		t.Error("the transaction looks intact")
	}
}

// A comparison of the contents, on which the operator relies, does not cover pointers.
func TestTransactionWithWrongPointersGetsNoNewChecksum(t *testing.T) {
	t.Parallel()
	for name, damage := range map[string]func(b []byte, record int){
		"the previous record": func(b []byte, record int) { b[record+inRecPrev+7]++ },
		"the trailer":         func(b []byte, _ int) { b[len(b)-1]++ },
	} {
		s, _ := openScripted(t, nil, filestorage.Options{})
		put(t, s, 1, "one")
		tid := put(t, s, 1, "two")
		end := len(read(t, s.Name()))
		put(t, s, 2, "later")
		content := read(t, s.Name())
		damage(content[:end], offsetsOf(content).Records[2][0])
		write(t, s.Name(), content)
		if err := native.Of(s).Certifier.Certify(t.Context(), tid); err == nil || !bytes.Equal(read(t, s.Name()), content) {
			t.Errorf("%s: got %v, or the file has changed", name, err)
		}
	}
}

// A checksum outvotes other replicas only if it was computed at the commit of that very transaction.
func TestOnlyTheChecksumOfACommitIsProof(t *testing.T) {
	t.Parallel()
	s := unindexed(t)
	finish(t, stageCopy(t, s, storage.Meta{TID: 100}, storage.Record{OID: 1, Data: []byte("copied")}))
	tid := put(t, s, 2, "committed")
	succeed(t, native.Of(s).Certifier.Certify(t.Context(), tid))
	for tid, want := range map[storage.TID]storage.Proof{100: storage.ProofNone, tid - 1: storage.ProofNone, tid: storage.ProofRight} {
		if got, err := s.Prove(t.Context(), tid, nil); got != want || err != nil {
			t.Errorf("transaction %v has the proof %v (%v), want %v", tid, got, err, want)
		}
	}
}

func TestAcceptingOneTransactionOfALostBlockLeavesTheOthersDamaged(t *testing.T) {
	t.Parallel()
	l := newCheckedLog(t, filestorage.NoSync)
	l.PutAccounts()
	tids := transactionsIn(t, l.Storage)
	l.Rot("second balance")
	l.Must(native.Of(l.Storage).Certifier.Certify(t.Context(), tids[1]))
	if first, second := markedAsDamaged(t, l.Storage, tids[1]), markedAsDamaged(t, l.Storage, tids[2]); first || !second {
		t.Errorf("the accepted transaction is damaged: %v; the other: %v", first, second)
	}
}

func TestAcceptingATransactionLeavesOtherDamageRepairable(t *testing.T) {
	t.Parallel()
	l := newCheckedLog(t, filestorage.Sync)
	l.PutAccounts()
	tid := put(t, l.Storage, 3, "accepted")
	other := l.replica()
	l.Copies = nil
	l.Rot("first balance")
	l.Rot("accepted")
	_, err := l.Contents()
	l.Must(errors.Join(err, native.Of(l.Storage).Certifier.Certify(t.Context(), tid)))
	l.Restart(func() { l.Copies = []*filestorage.Storage{other.Storage} })
	l.WantData(1, "first balance")
}

func TestChangeInPlaceTouchesOnlyWhatItNames(t *testing.T) {
	t.Parallel()
	s := unindexed(t)
	put(t, s, 1, "one")
	tid := serialOf(t, s, 1) + 2
	finish(t, stageCopy(t, s, storage.Meta{TID: tid}, storage.Record{OID: 2, Data: []byte("balance")}))
	content := flipText(read(t, s.Name()), "balance")
	write(t, s.Name(), content)
	_, err := s.MendRecord(t.Context(), 2, tid, []byte("calance\x00"), []byte("balances"))
	wantErr[*storage.InvalidError](t, err)
	wantErr[*storage.NotFoundError](t, native.Of(s).Certifier.Certify(t.Context(), tid-1))
	if !bytes.Equal(read(t, s.Name()), content) {
		t.Error("the file has changed")
	}
}
