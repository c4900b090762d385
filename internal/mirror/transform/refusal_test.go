package transform_test

import (
	"context"
	"errors"
	"iter"
	"reflect"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/txlink"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// A restored record without data would be a deletion.
func TestRecordThatCannotBeEncodedIsNotRestoredAsADeletion(t *testing.T) {
	t.Parallel()
	limited := codec{xor(0).Encode, func(data []byte) ([]byte, error) { return data[:min(len(data), 5000)], nil }}
	s := open(t, raidstorage.WithCodec(memstorage.Backend("mem"), limited))
	tid := storagetest.Commit(t, s, map[storage.OID]string{1: "small"}) + 1
	_, err := storage.Update(t.Context(), s, storage.Meta{TID: tid}, func(txn storage.Txn) error {
		return txn.Restore(t.Context(), storage.Record{OID: 1, TID: tid, Data: make([]byte, 6000)})
	})
	wantError(t, err, "does not reverse")
	wantRecord(t, s, 1, "small")
}

// Python's server copies a blob in an undo only if it recognizes the record.
func TestUndoIsRefusedWhereItWouldLoseBlobs(t *testing.T) {
	t.Parallel()
	server := memstorage.New("server")
	if _, err := server.LastTID(t.Context()); err != nil { // it sets its own hooks at the first use
		t.Fatal(err)
	}
	txlink.Set(server, txlink.Hooks{CheckBlobRecord: func([]byte) error { return errors.New("not the record of a blob") }})
	s := open(t, raidstorage.WithCodec(opening(server), xor(1)))
	tid := storagetest.Transact(t, s, storage.Meta{}, func(txn storage.Txn) error {
		return storage.StoreBlob(t.Context(), txn, 1, 0, []byte("record"), strings.NewReader("photo"))
	})
	_, err := storage.Update(t.Context(), s, storage.Meta{}, func(txn storage.Txn) error { return storage.Undo(t.Context(), txn, tid) })
	wantError(t, err, "would lose blobs")
	if storage.Supports(s, reflect.TypeFor[storage.Undoer]()) {
		t.Error("the storage offers undo")
	}
}

// Commits would otherwise mix two keys in one log.
func TestOutageDuringTheOpeningDoesNotAdmitAWrongKey(t *testing.T) {
	t.Parallel()
	memory := memstorage.New("mem")
	storagetest.Commit(t, open(t, raidstorage.WithCodec(opening(memory), xor(1))), map[storage.OID]string{1: "secret"})
	for _, call := range []storagetest.Call{storagetest.CallLastTID, storagetest.CallNext} {
		faulty := storagetest.Faulty(memory.Another("mem"))
		faulty.Inject(storagetest.Fault{Call: call})
		if _, err := raidstorage.WithCodec(opening(faulty), xor(2)).Open(t.Context()); !errors.Is(err, storagetest.ErrInjected) {
			t.Errorf("%s: got %v, want the outage", call, err)
		}
	}
}

// A storage that takes no list of garbage would search the encoded records, and find no references.
func TestListOfGarbageDoesNotLetAForeignBackendCollect(t *testing.T) {
	t.Parallel()
	memory := memstorage.New("server")
	server := struct {
		storage.Storage
		storage.Packer
	}{memory, memory}
	s := storage.Forwarder{Inner: open(t, raidstorage.WithCodec(opening(server), xor(1)))}
	opts := commitNumbers(t, s)
	opts.Decided = true
	wantError(t, s.Pack(t.Context(), opts), "only a file or memory storage")
}

type onlyArchive struct {
	heal.Peers
	archive heal.Source
}

func (p onlyArchive) Sources(context.Context) iter.Seq2[heal.Source, error] {
	return func(yield func(heal.Source, error) bool) { yield(heal.Outsider{Source: p.archive}, nil) }
}

// Rule Q8: an archive does not overrule in-sync backends.
func TestArchiveStaysAnOutsiderBelowACodec(t *testing.T) {
	t.Parallel()
	var outsiders []bool
	b := storage.Backend{Name: "file", Open: func(ctx context.Context) (storage.Storage, error) {
		for source := range openargs.Of(ctx).Peers.Sources(ctx) {
			outsiders = append(outsiders, !heal.IsInSync(source))
		}
		return memstorage.New("file"), nil
	}}
	s, err := raidstorage.WithCodec(b, xor(1)).Open(openargs.WithPeers(t.Context(), onlyArchive{archive: memstorage.New("backup")}))
	testutil.Must(t, err)
	testutil.Must(t, s.Close())
	if !reflect.DeepEqual(outsiders, []bool{true, true}) {
		t.Errorf("the encoded and the plain source are outsiders: %v", outsiders)
	}
}
