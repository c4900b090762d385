package blobundo_test

import (
	"context"
	"errors"
	"io"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/zeoraid/raidstorage/internal/replica/blobundo"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

type unreadableBlobs struct{ storage.Storage }

func (unreadableBlobs) OpenBlob(context.Context, storage.OID, storage.TID) (io.ReadCloser, error) {
	return io.NopCloser(iotest.ErrReader(storagetest.ErrInjected)), nil
}

func TestUndoIsRefusedIfALaterChangeCannotBeRuledOut(t *testing.T) {
	t.Parallel()
	memory := memstorage.New("mem")
	tids := []storage.TID{0}
	for i, contents := range []string{"a", "b", "c"} {
		tids = append(tids, storagetest.Transact(t, memory, storage.Meta{}, func(txn storage.Txn) error {
			return storage.StoreBlob(t.Context(), txn, 1, tids[i], []byte("record"), strings.NewReader(contents))
		}))
	}
	failing := func(call storagetest.Call) storage.Storage {
		s := storagetest.Faulty(memory)
		s.Inject(storagetest.Fault{Call: call})
		return s
	}
	for name, s := range map[string]storage.Storage{
		"the log":      failing(storagetest.CallNext),
		"the record":   failing(storagetest.CallLoad),
		"the files":    failing(storagetest.CallOpenBlob),
		"the contents": unreadableBlobs{memory},
	} {
		if err := blobundo.Check(t.Context(), s, tids[3], tids[2:3]); !errors.Is(err, storagetest.ErrInjected) {
			t.Errorf("after a failure to read %s, the check returns %v", name, err)
		}
	}
}
