package mirrortests

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// A backend crashes while a pack removes its blobs, and an operator deletes its data file to force
// a resync. Afterwards it has all blobs, including one that the others have lost, and the next pack
// removes the unused ones.
func TestARecoveryAfterAnInterruptedPackKeepsItsBlobs(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 2)
	m := mirrorfixture.Open(t, d.cfg)
	storagetest.Transact(t, m, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
		return txn.Store(t.Context(), 0, 0, []byte(storagetest.Pickled("root", 20, 21, 22)))
	})
	tids := d.blobs(m, 20, 21, 22, 23) // 23 is garbage
	blob := func(i, n int) string {
		return filepath.Join(d.dirs[i], "blobs", blobdir.File(blobdir.Bushy, raidstorage.OID(20+n), tids[n]))
	}
	garbage, err := os.ReadFile(blob(1, 3))
	if err != nil {
		t.Fatal(err)
	}
	mustPack(t, m, raidstorage.MaxTID)
	m.Close()
	err = errors.Join(
		os.MkdirAll(filepath.Dir(blob(1, 3)), 0o700),
		os.WriteFile(blob(1, 3), garbage, 0o600),
		os.WriteFile(d.file(1)+".unswept", nil, 0o600),
		os.Remove(d.file(1)), os.Remove(d.file(1)+".index"),
		os.Remove(blob(0, 1)))
	if err != nil {
		t.Fatal(err)
	}

	m = mirrorfixture.Open(t, d.cfg)
	if err := m.Recover(t.Context(), "b2"); err != nil {
		t.Fatal(err)
	}
	wantStates(t, m, "b1", "b2")
	for i, oid := range []raidstorage.OID{20, 21, 22} {
		wantBlob(t, d.storage("b2"), oid, tids[i])
	}
	mustPack(t, m, raidstorage.MaxTID)
	if n := d.blobsOf(1); n != 3 {
		t.Errorf("b2 has %d blobs after the next pack, want 3", n)
	}
	if _, err := os.Stat(d.file(1) + ".unswept"); err == nil {
		t.Error("the note is left")
	}
}
