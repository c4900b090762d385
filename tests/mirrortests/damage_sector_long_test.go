//go:build long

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
	const middle = 6
	for _, c := range []struct {
		place  string
		file   int // the sector ends near the start of the transaction that stores this file
		packed int // the number of files that precede the pack time
		edges  []int
	}{
		{"middle", middle, 0, []int{0, 3, 8, 20, 90, 150}},
		{"packed middle", middle, sectorFiles, []int{0, 3, 8, 20, 90, 150}},
		{"pack boundary", middle, middle, []int{0, 3, 8, 20, 150, 500}},
		{"start", atStart, 0, []int{8, 508}},
		{"packed start", atStart, middle, []int{8, 508}},
		{"end", atEnd, 0, []int{4, 200, 512}},
		{"end after a pack", atEnd, middle, []int{4, 512}},
		{"packed end", atEnd, sectorFiles, []int{4, 512}},
	} {
		for _, edge := range c.edges {
			t.Run(fmt.Sprintf("%s/%d", c.place, edge), func(t *testing.T) {
				t.Parallel()
				synctest.Test(t, func(t *testing.T) { bridgeSector(t, c.file, c.packed, edge) })
			})
		}
	}
}

const sectorFiles, atStart, atEnd = 10, -1, -2

// bridgeSector zeroes a sector that ends edge bytes into a transaction, or that many bytes at an end of the log.
func bridgeSector(t *testing.T, file, packed, edge int) {
	const firstFile, firstGarbage, sector = 10, 100, 512
	b, ctx := newBank(newDisks(t, 2)), t.Context()
	var oids []raidstorage.OID
	var tids, linked []raidstorage.TID
	for i := range raidstorage.OID(sectorFiles) {
		time.Sleep(time.Second)
		oids = append(oids, firstFile+i)
		tids = append(tids, storagetest.Transact(t, b.m, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
			return raidstorage.StoreBlob(ctx, txn, firstFile+i, 0, []byte("cZODB.blob\nBlob\n.N."), strings.NewReader("content"))
		}))
		objects := map[raidstorage.OID]string{0: storagetest.Pickled("root", oids...), firstGarbage + i: storagetest.Pickled("garbage")}
		linked = append(linked, storagetest.Commit(t, b.m, objects))
	}
	_, err := raidstorage.Copy(ctx, b.intact, b.m, raidstorage.CopyOptions{})
	b.must(err)
	if b.backup = true; packed > 0 {
		mustPack(t, b.m, linked[packed-1])
	}
	log, err := os.ReadFile(b.file(0))
	b.must(err)
	start, end := len(log)-edge, len(log)
	if file == atStart {
		start, end = len("FS30"), len("FS30")+edge
	} else if file != atEnd {
		end = strings.Index(string(log), string(binary.BigEndian.AppendUint64(nil, uint64(tids[file])))) + edge
		start = end - sector
	}
	if edge == 0 { // begin at the length of a record, which then looks like a deletion
		start = strings.LastIndex(string(log[:end]), "cZODB.blob") - 8
	}
	b.must(b.rebuildPast(start, end))
	b.disable("b1")
	for i, oid := range oids {
		blob, err := b.m.OpenBlob(ctx, oid, tids[i])
		b.must(err)
		if content, err := io.ReadAll(blob); string(content) != "content" {
			t.Errorf("blob %v is %q (%v)", oid, content, err)
		}
		b.must(blob.Close())
		garbage := storagetest.Pickled("garbage")
		if i < packed {
			garbage = ""
		}
		mirrorfixture.WantData(t, b.m, firstGarbage+raidstorage.OID(i), garbage)
	}
	mirrorfixture.WantData(t, b.m, 0, storagetest.Pickled("root", oids...))
	for txn, err := range b.m.Iterate(ctx, 0, raidstorage.MaxTID) {
		b.must(err)
		if want := packed > 0 && txn.TID <= linked[packed-1]; want != (txn.Status == raidstorage.StatusPacked) {
			t.Errorf("transaction %v has the status %q", txn.TID, txn.Status)
		}
	}
	if report := verify(t, b.m, raidstorage.VerifyOptions{}); report.Findings > 0 {
		t.Errorf("findings: %v", report.Listed)
	}
}
