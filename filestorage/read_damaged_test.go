package filestorage_test

import (
	"bytes"
	"os"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/filestorage/internal/logtest"
	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/internal/testkit/filefixture"
	"github.com/zeoraid/raidstorage/storage"
)

// wantLoadFails checks that the load of oid fails with an error that names the object and the remedy.
func wantLoadFails(t *testing.T, s storage.Storage, oid storage.OID, remedy string) error {
	t.Helper()
	rev, err := storage.Load(t.Context(), s, oid)
	if err == nil || !strings.Contains(err.Error(), oid.String()) || !strings.Contains(err.Error(), remedy) {
		t.Fatalf("object %v is %.40q, %v; want an error with %q", oid, rev.Data, err, remedy)
	}
	return err
}

// Without rule Q17: a client loads a flipped balance, and saves it again with a valid checksum.
func TestLoadOfRecordWithoutIntactCopyFails(t *testing.T) {
	t.Parallel()
	l := logtest.New(t, filestorage.Sync)
	l.PutAccounts()
	l.Rot("first balance")
	if err := wantLoadFails(t, l, 1, "verify -accept-damage"); storage.Classify(err) != storage.ClassRefusal {
		t.Errorf("a mirror would drop the backend after %v", err)
	}
	l.WantData(2, "second balance") // in the same block, but its transaction passes its checksum

	rev := l.WantDamaged(1, "#irst balance")
	pack := storage.PackOptions{Through: filefixture.Put(t, l.Storage, 9, "replaced")}
	if err := l.Pack(t.Context(), pack); err == nil {
		t.Error("a pack has given new sums to the damage")
	}
	l.Must(native.Of(l.Storage).Certifier.Certify(t.Context(), rev.Serial))
	l.WantData(1, "#irst balance")
	l.Must(l.Pack(t.Context(), pack))
}

func TestFileOutsideMirrorRefusesDamageUntilItsSumsAreDeleted(t *testing.T) {
	t.Parallel()
	for _, durability := range []filestorage.Durability{filestorage.Sync, filestorage.NoSync} {
		for _, readOnly := range []bool{false, true} {
			l := logtest.New(t, durability)
			l.PutAccounts()
			l.Must(l.Close())
			l.Rot("first balance")
			s := filefixture.Open(t, l.Path, filestorage.Options{ReadOnly: readOnly})
			_ = wantLoadFails(t, s, 1, "delete "+l.Path+".sums")
			l.Must(s.Close())
			l.Must(os.Remove(l.Path + ".sums"))
			wantCurrent(t, filefixture.Open(t, l.Path, filestorage.Options{ReadOnly: readOnly}), 1, "#irst balance")
		}
	}
}

// A new index would lack the record, so its predecessor would look current.
func TestDamagedOIDOutsideMirrorRevivesNoEarlierRevision(t *testing.T) {
	t.Parallel()
	l := logtest.New(t, filestorage.NoSync)
	filefixture.Put(t, l.Storage, 1, "earlier")
	l.PutAccounts()
	l.Must(l.Close())
	const fromOID = 35
	l.Write(bytes.Index(filefixture.Read(t, l.Path), []byte("first balance"))-fromOID, []byte{7})
	_ = wantLoadFails(t, filefixture.Open(t, l.Path, filestorage.Options{ReadOnly: true}), 1, ".sums")
}

func TestReadOnlyFileAcceptsWhatItsWritersChange(t *testing.T) {
	t.Parallel()
	l := logtest.New(t, filestorage.NoSync) // only the block sums protect its transactions
	l.PutAccounts()
	l.Restart(func() {
		l.AsOtherProgram(func(s *filestorage.Storage) { filefixture.Put(t, s, 3, "appended") })
	})
	reader := filefixture.Open(t, l.Path, filestorage.Options{ReadOnly: true})
	wantCurrent(t, reader, 3, "appended")

	filefixture.Put(t, l.Storage, 4, "live")
	rev, err := storage.Load(t.Context(), l, 1)
	l.Must(err)
	_, err = l.MendRecord(t.Context(), 1, rev.Serial, rev.Data, []byte("other balance"))
	l.Must(err)
	l.Must(reader.Follow(t.Context()))
	wantCurrent(t, reader, 4, "live")
	wantCurrent(t, reader, 1, "other balance")
}
