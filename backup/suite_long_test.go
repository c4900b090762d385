//go:build long

package backup_test

import (
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// A backup takes part only in these subjects of the contract. The mirror's own tests cover the others.
func TestMirrorWithABackupKeepsTheContractOfPacksAndClose(t *testing.T) {
	t.Parallel()
	for name, backend := range kinds() {
		fixture := storagetest.Fixture{Open: func(t testing.TB) storage.Storage {
			s := newSite(t)
			s.archiver = s.newArchiver(100 * time.Millisecond)
			return s.open(configOf(t, backend, t.TempDir()))
		}}
		fixture.Capabilities = storagetest.CapabilitiesOf(fixture.Open(t)) &^ storagetest.Notifier
		for _, c := range fixture.Cases() {
			// A mirror of ZEO servers commits before a pack, which the suite does not expect.
			if c.Subject == "close" || c.Subject == "pack" && name != "ZEO" {
				t.Run(name+"/"+c.Name, func(t *testing.T) {
					t.Parallel()
					c.Run(t)
				})
			}
		}
	}
}
