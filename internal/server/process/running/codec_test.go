package running_test

import (
	"os"
	"testing"

	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/testkit/configtest"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// A configuration cannot name a codec, so a refusal under rule V23 would leave no way to start such a database.
func TestServerStartsOnRecordsThatItsClientsHaveEncoded(t *testing.T) {
	t.Parallel()
	const record = pickleref.CodecMark + "ciphertext"
	c, err := config.Default(t.TempDir(), "", "", "main")
	if err != nil {
		t.Fatal(err)
	}
	o := configtest.Open(t, c)
	storagetest.Transact(t, o.Storages["main"], storage.Meta{}, func(txn storage.Txn) error {
		return txn.Store(t.Context(), 0, 0, []byte(record))
	})
	if err := o.Close(); err != nil {
		t.Fatal(err)
	}
	if err := os.RemoveAll(c.Storages[0].Kind.(*config.Mirror).StateDir); err != nil {
		t.Fatal(err)
	}
	if r, err := storage.Load(t.Context(), configtest.Open(t, c).Storages["main"], 0); err != nil || string(r.Data) != record {
		t.Errorf("got %q, %v", r.Data, err)
	}
}
