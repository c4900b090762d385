package blobstore

import (
	"io"
	"os"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// A discarded history may have other contents under the same name.
func TestSavedLogSuppliesOnlyBlobsThatHaveSums(t *testing.T) {
	a, _ := pair(t, "saved")
	log := a.opts.DataFile + ".tr0"
	testutil.Must(t, os.WriteFile(log, []byte("FS30"), 0o600))
	testutil.Must(t, a.Save(t.Context(), log, []Name{one}))
	testutil.Must(t, os.Remove(a.path()))
	a.FindSaved()

	blob, err := a.OpenSetAside(t.Context(), one)
	testutil.Must(t, err)
	defer blob.Close()
	if got, err := io.ReadAll(blob); string(got) != "saved" || err != nil {
		t.Errorf("with sums, the saved log supplies %q, %v", got, err)
	}
	a.dir.table.free(one)
	_, err = a.OpenSetAside(t.Context(), one)
	wantError[*storage.NotFoundError](t, err)
}
