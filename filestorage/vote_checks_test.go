package filestorage_test

import (
	"errors"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/replica/logcopy"
	"github.com/zeoraid/raidstorage/storage"
)

// tryBatch commits a new object in a batch, as a resync does.
func tryBatch(t *testing.T, s storage.Storage, oid storage.OID) error {
	meta := storage.Meta{TID: storage.TIDFromTime(time.Now().Add(time.Hour)), Deferred: true}
	txn := stageCopy(t, s, meta, storage.Record{OID: oid, Data: []byte("new")})
	return txn.(logcopy.BatchTxn).CommitBatch(t.Context(), []storage.Txn{txn}, func(storage.Vote) error { return nil })
}

func TestResyncWritesNothingToARemovedOrEmptiedFile(t *testing.T) {
	t.Parallel()
	for _, lose := range []func(path string) error{os.Remove, func(path string) error { return os.Truncate(path, 0) }} {
		s := unindexed(t)
		put(t, s, 1, "one")
		succeed(t, lose(s.Name()))
		wantErr[*storage.ReadOnlyError](t, tryBatch(t, s, 2))
	}
}

// A batch checks no serials, looks up no back pointers, and takes all data from memory.
func TestOnlyPlainCopiesAreBatchable(t *testing.T) {
	t.Parallel()
	s, _ := openScripted(t, nil, filestorage.Options{})
	meta, small := storage.Meta{TID: 100, Deferred: true}, storage.Record{OID: 1, Data: []byte("data")}
	store := begin(t, s, meta)
	succeed(t, store.Store(t.Context(), 1, 0, small.Data))
	for name, txn := range map[string]storage.Txn{
		"plain":            stageCopy(t, s, meta, small),
		"a store":          store,
		"not deferred":     stageCopy(t, s, storage.Meta{TID: 100}, small),
		"a tid steps back": stageCopy(t, s, storage.Meta{TID: 100, Deferred: true, StepsBack: true}, small),
		"a back pointer":   stageCopy(t, s, meta, storage.Record{OID: 1, Data: small.Data, DataTID: 99}),
		"in a spill file":  stageCopy(t, s, meta, storage.Record{OID: 1, Data: make([]byte, filestorage.SpillAfter+1)}),
	} {
		if got := txn.(logcopy.BatchTxn).Batchable(); got != (name == "plain") {
			t.Errorf("%s: batchable is %v", name, got)
		}
	}
}

func TestRestoredRecordKeepsItsDataIfItsBackPointerLeadsToOther(t *testing.T) {
	t.Parallel()
	s := temp(t)
	earlier := put(t, s, 1, "here")
	finish(t, stageCopy(t, s, storage.Meta{TID: earlier + 1}, storage.Record{OID: 1, Data: []byte("sent"), DataTID: earlier}))
	if got := current(t, s, 1); got != "sent" {
		t.Errorf("object 1 is %q", got)
	}
}

// A large transaction reads its serials in another way.
func TestReadOfADeletedObjectFailsAVoteOfAnySize(t *testing.T) {
	t.Parallel()
	for _, objects := range []storage.OID{1, 200} {
		s := temp(t)
		created := commit(t, s, storage.Meta{}, func(txn storage.Txn) (err error) {
			for oid := range objects {
				err = errors.Join(err, txn.Store(t.Context(), oid, 0, []byte("data")))
			}
			return err
		})
		deleted := commit(t, s, storage.Meta{}, func(txn storage.Txn) error { return txn.Delete(t.Context(), 0, created) })
		_, err := commitErr(t, s, func(txn storage.Txn) (err error) {
			for oid := storage.OID(1); oid < objects; oid++ {
				err = errors.Join(err, txn.CheckCurrent(t.Context(), oid, created))
			}
			return errors.Join(err, txn.CheckCurrent(t.Context(), 0, deleted))
		})
		wantErr[*storage.NotFoundError](t, err)
	}
}

func TestRecordOfAnotherObjectIsNeitherLoadedNorBuiltOn(t *testing.T) {
	t.Parallel()
	s := temp(t)
	tid := put(t, s, 1, "one")
	content := read(t, s.Name())
	content[offsetsOf(content).Records[1][0]+7] = 2
	write(t, s.Name(), content)
	_, err := s.LoadBefore(t.Context(), 1, storage.MaxTID)
	wantErr[*storage.CorruptError](t, err)
	_, err = commitErr(t, s, func(txn storage.Txn) error { return txn.Store(t.Context(), 1, tid, []byte("next")) })
	wantErr[*storage.CorruptError](t, err)
}

func TestUndoDoesNotDiscardALaterChange(t *testing.T) {
	t.Parallel()
	type undo = func(storage.Txn) error
	for name, prepare := range map[string]func(s storage.Storage, last storage.TID) undo{
		"a store in the same transaction": func(_ storage.Storage, last storage.TID) undo {
			return func(txn storage.Txn) error {
				return errors.Join(txn.Store(t.Context(), 1, last, []byte("new")), storage.Undo(t.Context(), txn, last))
			}
		},
		"a deletion in the same transaction": func(_ storage.Storage, last storage.TID) undo {
			return func(txn storage.Txn) error {
				return errors.Join(txn.Delete(t.Context(), 1, last), storage.Undo(t.Context(), txn, last))
			}
		},
		"an undo in the same transaction": func(_ storage.Storage, last storage.TID) undo {
			return func(txn storage.Txn) error {
				return errors.Join(storage.Undo(t.Context(), txn, last), storage.Undo(t.Context(), txn, last))
			}
		},
		"a second deletion": func(s storage.Storage, last storage.TID) undo {
			erase := func(serial storage.TID) storage.TID {
				return commit(t, s, storage.Meta{}, func(txn storage.Txn) error { return txn.Delete(t.Context(), 1, serial) })
			}
			first := erase(last)
			erase(commit(t, s, storage.Meta{}, func(txn storage.Txn) error { return txn.Store(t.Context(), 1, first, []byte("new")) }))
			return func(txn storage.Txn) error { return storage.Undo(t.Context(), txn, first) }
		},
	} {
		s := temp(t)
		put(t, s, 1, "one")
		_, err := commitErr(t, s, prepare(s, put(t, s, 1, "two")))
		if _, refused := errors.AsType[*storage.UndoError](err); !refused {
			t.Errorf("%s: the undo returns %v", name, err)
		}
	}
}

// Open never takes a packed transaction for torn (rule G1).
func TestPackedCopyIsSyncedBeforeItsStatus(t *testing.T) {
	t.Parallel()
	s, f := openScripted(t, nil, filestorage.Options{})
	for _, tid := range []storage.TID{100, 101} {
		before := f.syncs
		finish(t, stageCopy(t, s, storage.Meta{TID: tid, Status: storage.StatusPacked}, storage.Record{OID: 1, Data: []byte("data")}))
		if f.syncs-before != 2 {
			t.Errorf("transaction %v has %d fsyncs, want 2", tid, f.syncs-before)
		}
	}
}

// The page cache and the disk may differ afterwards.
func TestFailedWriteOfACommitOrAnAbortEndsCommits(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		durability filestorage.Durability
		call       int
		aborts     bool
	}{
		"the data":                {filestorage.Sync, 0, false},
		"the status":              {filestorage.Sync, 1, false},
		"the status, with NoSync": {filestorage.NoSync, 1, false},
		"the abort":               {filestorage.Sync, 1, true},
	} {
		t.Run(name, func(t *testing.T) {
			s, f := openScripted(t, nil, filestorage.Options{Durability: c.durability})
			put(t, s, 1, "one")
			f.failOnce(c.call, syscall.EIO, "write", "truncate")
			var err error
			if c.aborts {
				txn, _ := voted(t, s, 2, 0, "aborted")
				err = txn.Abort(t.Context())
			} else {
				err = tryCreate(t, s, 2)
			}
			if !errors.Is(err, syscall.EIO) {
				t.Errorf("got %v", err)
			}
			wantErr[*storage.ReadOnlyError](t, tryCreate(t, s, 3))
			_, err = s.Reserve(t.Context(), s, nil, 1)
			wantErr[*storage.ReadOnlyError](t, err)
		})
	}
}

// Without the marker, an Open during the copy would append a transaction that the source lacks.
func TestOutOfOrderTIDIsNotCopiedWithoutADurableMarker(t *testing.T) {
	t.Parallel()
	for at := int64(0); ; at++ {
		s := temp(t)
		last := put(t, s, 1, "one")
		dir := &failingDir{DirOps: filestorage.OSDir(), at: at, err: errScripted}
		s.SetDir(dir)
		_, err := stageCopy(t, s, storage.Meta{TID: last - 1, StepsBack: true}, storage.Record{OID: 2, Data: []byte("two")}).Vote(t.Context())
		s.SetDir(filestorage.OSDir())
		if !errors.Is(err, errScripted) {
			t.Fatalf("call %d (%v) fails: the vote returns %v", at, dir.what.Load(), err)
		}
		if dir.what.Load() == "sync the directory" {
			return
		}
	}
}
