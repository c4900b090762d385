package blobundo_test

import (
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestADirectUndoDoesNotDiscardALaterChangeOfABlob(t *testing.T) {
	t.Parallel()
	ctx, m := t.Context(), storagetest.NewMirror(t, "a", "b")
	edit := func(serial storage.TID, contents string) storage.TID {
		return storagetest.Transact(t, m, storage.Meta{}, func(txn storage.Txn) error {
			return storage.StoreBlob(ctx, txn, 1, serial, []byte("record"), strings.NewReader(contents))
		})
	}
	second := edit(edit(0, "a"), "b")
	third := edit(second, "c")
	_, err := storage.Update(ctx, m, storage.Meta{}, func(txn storage.Txn) error { return storage.Undo(ctx, txn, second) })
	if !errtype.Is[*storage.UndoError](err) {
		t.Fatalf("got %v, want a refusal", err)
	}
	mirrorfixture.Undo(t, m, third)
	mirrorfixture.Undo(t, m, second) // its contents are current again
}
