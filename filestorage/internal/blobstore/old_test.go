package blobstore

import (
	"io"
	"os"
	"testing"

	"github.com/zeoraid/raidstorage/storage"
)

// A discarded history may have other contents under the same name.
func TestSavedLogSuppliesOnlyBlobsThatHaveSums(t *testing.T) {
	a, _ := pair(t, "saved")
	log := a.opts.DataFile + ".tr0"
	check(t, os.WriteFile(log, []byte("FS30"), 0o600))
	check(t, a.Save(t.Context(), log, []Name{one}))
	check(t, os.Remove(a.path()))
	a.FindSaved()

	blob, err := a.OpenSetAside(t.Context(), one)
	check(t, err)
	defer blob.Close()
	if got, err := io.ReadAll(blob); string(got) != "saved" || err != nil {
		t.Errorf("with sums, the saved log supplies %q, %v", got, err)
	}
	a.dir.table.free(one)
	_, err = a.OpenSetAside(t.Context(), one)
	wantError[*storage.NotFoundError](t, err)
}
