//go:build long

package zeoserver_test

import (
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoclient"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// A client pipelines more transactions with blobs than a storage accepts in advance. None may wait
// for a later one.
func TestTransactionsWithBlobsInARow(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	file, err := filestorage.Open(t.Context(), filepath.Join(dir, "Data.fs"), filestorage.Options{BlobDir: filepath.Join(dir, "blobs")})
	if err != nil {
		t.Fatal(err)
	}
	below := serve(t, zeoserver.Config{Storages: map[string]storage.Storage{"1": file}})
	remote, err := zeoclient.Open(t.Context(), zeoclient.Options{Addresses: []string{below.addr}})
	if err != nil {
		t.Fatal(err)
	}
	c := serve(t, zeoserver.Config{Storages: map[string]storage.Storage{"1": remote}}).connect(t)
	id := int64(0)
	for range 20 {
		var ends []zeowire.ID
		for range 14 {
			id++
			c.tpcBegin(id)
			c.storeBlob(id, uint64(id), 0, "record", []byte("blob"))
			c.send("vote", number(id))
			ends = append(ends, c.send("tpc_finish", number(id)))
		}
		c.flush()
		for _, k := range ends {
			c.reply(k)
		}
	}
	if last, err := file.LastTID(t.Context()); err != nil || last == 0 {
		t.Errorf("the last transaction is %v (%v)", last, err)
	}
}
