package mirrortests

import (
	"bytes"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

func TestSpooledRecordsAreNotReadableOnTheDisk(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.Config.SpoolBytes = 1000
		w.Config.TempDir = t.TempDir()
		txn, err := w.Start().Begin(t.Context(), raidstorage.Meta{})
		if err != nil {
			t.Fatal(err)
		}
		defer txn.Abort(t.Context())
		secret := []byte("a secret")
		for oid, repeats := range []int{125, 10, 1000} { // in memory, gathered for a later write, and written at once
			if err := txn.Store(t.Context(), raidstorage.OID(oid), 0, bytes.Repeat(secret, repeats)); err != nil {
				t.Fatal(err)
			}
		}
		if spooled := testutil.OpenFileContents(t, w.Config.TempDir); len(spooled) == 0 || bytes.Contains(spooled, secret) {
			t.Errorf("the spool has %d bytes, which begin with %.100q", len(spooled), spooled)
		}
	})
}
