package filestorage_test

import (
	"errors"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
)

func TestAFailedFinishHasAnUnknownOutcome(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "Data.fs")
	plan := &filestorage.FailingFile{At: 1 << 30, Err: syscall.ENOSPC}
	s, err := filestorage.OpenWith(t.Context(), path, filestorage.Options{}, func(f filestorage.File) filestorage.File {
		plan.File = f
		return plan
	})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	tid := put(t, s, 1, "one")
	txn := begin(t, s, storage.Meta{})
	if err := txn.Store(t.Context(), 1, tid, []byte("two")); err != nil {
		t.Fatal(err)
	}
	if _, err := txn.Vote(t.Context()); err != nil {
		t.Fatal(err)
	}
	plan.At = 0 // all further calls fail
	_, err = txn.Finish(t.Context())
	unknown := wantErr[*storage.OutcomeUnknownError](t, err)
	if !errors.Is(unknown, syscall.ENOSPC) {
		t.Errorf("%v does not wrap ENOSPC", unknown)
	}
	if got := current(t, s, 1); got != "one" {
		t.Errorf("the unfinished transaction shows: %q", got)
	}
}
