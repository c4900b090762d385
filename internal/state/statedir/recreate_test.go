package statedir

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/internal/state/statekinds"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// A failing disk may store an update that it has reported as failed. That is no record of another server.
func TestUnconfirmedUpdateIsNotTakenForAnotherRecord(t *testing.T) {
	dir := t.TempDir()
	record := filepath.Join(dir, statekinds.RecordFile)
	d, err := OpenRecreating(dir, slog.New(slog.DiscardHandler))
	testutil.Must(t, err)
	defer d.Close()
	testutil.Must(t, d.Store(t.Context(), statekinds.RecordFile, 1))
	_, err = Update(t.Context(), d, statekinds.RecordFile, func(int) (int, error) {
		testutil.Must(t, os.Remove(record), os.Mkdir(record, 0o700)) // the rename fails
		return 2, nil
	})
	if err == nil {
		t.Fatal("the update has succeeded")
	}
	testutil.Must(t, os.Remove(record), os.Rename(record+".new", record))
	if got, err := Load[int](t.Context(), d, statekinds.RecordFile); got != 1 || err != nil {
		t.Errorf("got record %d, %v; want the confirmed one", got, err)
	}
}
