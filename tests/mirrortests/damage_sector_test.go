package mirrortests

import (
	"encoding/binary"
	"fmt"
	"io"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestResyncBridgesABadSectorWithTheBackup(t *testing.T) {
	t.Parallel()
	for _, packed := range []bool{false, true} {
		for _, edge := range []int{0, 3, 8, 20, 90, 150} { // of the sector, from the start of a transaction
			t.Run(fmt.Sprintf("packed=%v/%d", packed, edge), func(t *testing.T) {
				t.Parallel()
				synctest.Test(t, func(t *testing.T) { bridgeSector(t, packed, edge) })
			})
		}
	}
}

func bridgeSector(t *testing.T, packed bool, edge int) {
	const firstFile, firstGarbage, files, sector = 10, 100, 10, 512
	b, ctx := newBank(newDisks(t, 2)), t.Context()
	var oids []raidstorage.OID
	var tids []raidstorage.TID
	for i := range raidstorage.OID(files) {
		time.Sleep(time.Second)
		oids = append(oids, firstFile+i)
		tids = append(tids, storagetest.Transact(t, b.m, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
			return raidstorage.StoreBlob(ctx, txn, firstFile+i, 0, []byte("cZODB.blob\nBlob\n.N."), strings.NewReader("content"))
		}))
		storagetest.Commit(t, b.m, map[raidstorage.OID]string{0: storagetest.Pickled("root", oids...), firstGarbage + i: storagetest.Pickled("garbage")})
	}
	_, err := raidstorage.Copy(ctx, b.intact, b.m, raidstorage.CopyOptions{})
	b.must(err)
	garbage := storagetest.Pickled("garbage")
	if b.backup = true; packed {
		mustPack(t, b.m, raidstorage.MaxTID)
		garbage = ""
	}
	log, err := os.ReadFile(b.file(0))
	b.must(err)
	header := strings.Index(string(log), string(binary.BigEndian.AppendUint64(nil, uint64(tids[6]))))
	start := header + edge - sector
	if edge == 0 { // begin at the length of a record, which then looks like a deletion
		start = strings.LastIndex(string(log[:header]), "cZODB.blob") - 8
	}
	b.corruptFile(0, "FS30", start, string(make([]byte, header+edge-start)))

	b.must(b.replace(1))
	b.disable("b1")
	for i, oid := range oids {
		blob, err := b.m.OpenBlob(ctx, oid, tids[i])
		b.must(err)
		if content, err := io.ReadAll(blob); string(content) != "content" {
			t.Errorf("blob %v is %q (%v)", oid, content, err)
		}
		b.must(blob.Close())
		mirrorfixture.WantData(t, b.m, firstGarbage+raidstorage.OID(i), garbage)
	}
	if report := verify(t, b.m, raidstorage.VerifyOptions{}); report.Findings > 0 {
		t.Errorf("findings: %v", report.Listed)
	}
}
