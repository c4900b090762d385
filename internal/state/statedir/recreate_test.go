package statedir

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/internal/state/statekinds"
)

// A failing disk may store an update that it has reported as failed. That is no record of another server.
func TestUnconfirmedUpdateIsNotTakenForAnotherRecord(t *testing.T) {
	must := func(errs ...error) {
		if t.Helper(); errors.Join(errs...) != nil {
			t.Fatal(errors.Join(errs...))
		}
	}
	dir := t.TempDir()
	record := filepath.Join(dir, statekinds.RecordFile)
	d, err := OpenRecreating(dir, slog.New(slog.DiscardHandler))
	must(err)
	defer d.Close()
	must(d.Store(t.Context(), statekinds.RecordFile, 1))
	_, err = Update(t.Context(), d, statekinds.RecordFile, func(int) (int, error) {
		must(os.Remove(record), os.Mkdir(record, 0o700)) // the rename fails
		return 2, nil
	})
	if err == nil {
		t.Fatal("the update has succeeded")
	}
	must(os.Remove(record), os.Rename(record+".new", record))
	if got, err := Load[int](t.Context(), d, statekinds.RecordFile); got != 1 || err != nil {
		t.Errorf("got record %d, %v; want the confirmed one", got, err)
	}
}
