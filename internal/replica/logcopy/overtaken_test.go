package logcopy_test

import (
	"context"
	"errors"
	"iter"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/zeoraid/raidstorage/internal/base/checksum"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/replica/logcopy"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// restoreRecord appends a transaction with one record. Empty data is a deletion.
func restoreRecord(t *testing.T, s storage.Storage, meta storage.Meta, oid storage.OID, data string) {
	t.Helper()
	storagetest.Transact(t, s, meta, func(txn storage.Txn) error {
		return txn.Restore(t.Context(), storage.Record{OID: oid, TID: meta.TID, Data: append([]byte(nil), data...)})
	})
}

// changingSource describes its head, and may become another storage when its records are read.
type changingSource struct {
	storage.Storage
	packed   storage.TID
	restored storage.Storage
	breaks   atomic.Uint64
}

func (s *changingSource) LastTID(ctx context.Context) (storage.TID, error) {
	last, err := s.Storage.LastTID(ctx)
	if head := loadhint.HeadOf(ctx); head != nil {
		head.Watch(&s.breaks)
		head.Packed = uint64(s.packed)
	}
	return last, err
}

func (s *changingSource) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	if s.restored != nil && loadhint.NeedsIntactRecords(ctx) {
		s.Storage = s.restored
		s.breaks.Add(1)
	}
	return s.Storage.Iterate(ctx, from, through)
}

func TestCopyAppendsNothingThatDoesNotContinueItsTarget(t *testing.T) {
	t.Parallel()
	logOf := func(first string) storage.Storage {
		s := memstorage.New(first)
		restoreRecord(t, s, storage.Meta{TID: 10}, 1, first)
		return s
	}
	other := logOf("another history")
	restoreRecord(t, other, storage.Meta{TID: 30}, 2, "its future")
	for why, source := range map[string]*changingSource{
		"not in the source": {Storage: logOf("shared"), restored: other},
		"packed beyond":     {Storage: logOf("shared"), packed: 20}, // the pack has removed transaction 20
	} {
		target := logOf("shared")
		restoreRecord(t, source.Storage, storage.Meta{TID: 30}, 2, "later")
		wantRefusal(t, target, source, why)
		if last, _ := target.LastTID(t.Context()); last != 10 {
			t.Errorf("%s: the target ends at %v", why, last)
		}
	}
}

// The pack has removed object 1 together with its deletion, so a continued copy would keep it for ever.
func TestFirstCopyDoesNotResumeAfterAFurtherPack(t *testing.T) {
	t.Parallel()
	target, source := memstorage.New("target"), memstorage.New("source")
	packed := func(tid storage.TID) storage.Meta { return storage.Meta{TID: tid, Status: storage.StatusPacked} }
	restoreRecord(t, target, packed(10), 1, "deleted later")
	restoreRecord(t, target, packed(20), 2, "kept")
	storagetest.Transact(t, source, packed(10), func(storage.Txn) error { return nil })
	restoreRecord(t, source, packed(20), 2, "kept")
	restoreRecord(t, source, packed(30), 3, "kept too")
	wantRefusal(t, target, source, "packed beyond")
}

func TestPackedTransactionIsNoOldGapIfTheSourceHasItUnpackedAgain(t *testing.T) {
	t.Parallel()
	for status, want := range map[storage.TxnStatus]error{storage.StatusPacked: nil, storage.StatusNormal: loadhint.ErrPacked} {
		source := memstorage.New("source")
		restoreRecord(t, source, storage.Meta{TID: 10}, 1, "unpacked")
		restoreRecord(t, source, storage.Meta{TID: 20, Status: status}, 1, "in question")
		read := storage.Meta{TID: 20, Status: storage.StatusPacked}
		if err := logcopy.NewPackGuard(source, 0).Check(t.Context(), read); err != want {
			t.Errorf("status %q: got %v, want %v", status, err, want)
		}
	}
}

func TestCopyThatCannotBeFlushedFails(t *testing.T) {
	t.Parallel()
	log := func(yield func(*storage.Transaction, error) bool) { yield(transaction(1), nil) }
	if _, err := logcopy.AppendAll(t.Context(), flusher{&target{fail: map[string]error{"flush": errInjected}}}, 0, log); !errors.Is(err, errInjected) {
		t.Errorf("got %v, want the error of the flush", err)
	}
}

// unreadableRecords is a storage of which only the headers of transactions can be read.
type unreadableRecords struct{ storage.Storage }

func (s unreadableRecords) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	return func(yield func(*storage.Transaction, error) bool) {
		for txn, err := range s.Storage.Iterate(ctx, from, through) {
			txn.Records = func(yield func(storage.Record, error) bool) { yield(storage.Record{}, errInjected) }
			if !yield(txn, err) {
				return
			}
		}
	}
}

func TestCopyDeletesOnlyObjectsThatTheSourceCertainlyLacks(t *testing.T) {
	t.Parallel()
	target, source, damaged := memstorage.New("target"), memstorage.New("source"), memstorage.New("damaged")
	restoreRecord(t, target, storage.Meta{TID: 10}, 1, "in use")
	restoreRecord(t, target, storage.Meta{TID: 20}, 2, "packed away")
	restoreRecord(t, target, storage.Meta{TID: 30}, 3, "deleted before the pack")
	restoreRecord(t, target, storage.Meta{TID: 40}, 3, "")
	restoreRecord(t, source, storage.Meta{TID: 10}, 1, "in use")
	restoreRecord(t, damaged, storage.Meta{TID: 10, Extension: checksum.MarkDamaged(10, nil)}, 9, "in use")
	for name, c := range map[string]struct {
		target, source storage.Storage
		want           []storage.OID // nil for an error
	}{
		"intact":               {target, source, []storage.OID{2}},
		"a damaged oid":        {target, damaged, nil},
		"an unreadable source": {target, unreadableRecords{source}, nil},
		"an unreadable target": {unreadableRecords{target}, source, nil},
	} {
		var deleted []storage.OID
		txn, err := logcopy.Deletions(t.Context(), c.target, c.source, 50)
		if txn != nil {
			for r := range txn.Records {
				deleted = append(deleted, r.OID)
			}
		}
		if !slices.Equal(deleted, c.want) || (err != nil) != (c.want == nil) {
			t.Errorf("%s: deletes %v (%v), want %v", name, deleted, err, c.want)
		}
	}
}
