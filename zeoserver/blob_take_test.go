package zeoserver_test

import (
	"io"
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/zeowire"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoclient"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// While the storage copies an upload others commit. What its client sends behind it is
// committed behind it.
func TestAnUploadHoldsUpNobody(t *testing.T) {
	t.Parallel()
	for name, resolve := range map[string]bool{"clients resolve conflicts": true, "they do not": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			dir := t.TempDir()
			file, err := filestorage.Open(t.Context(), filepath.Join(dir, "Data.fs"), filestorage.Options{BlobDir: filepath.Join(dir, "blobs")})
			if err != nil {
				t.Fatal(err)
			}
			slow := storagetest.Faulty(file)
			srv := serve(t, zeoserver.Config{ClientConflictResolution: resolve, Storages: map[string]storage.Storage{"1": slow}})
			uploader, other := srv.connect(t), srv.connect(t)
			slow.Inject(storagetest.Fault{Call: storagetest.CallTakeBlobs, Kind: storagetest.Hang})

			uploader.tpcBegin(1)
			uploader.storeBlob(1, 1, 0, "record", []byte("large"))
			uploader.send("vote", number(1))
			upload := uploader.send("tpc_finish", number(1))
			uploader.stage(2, write{2, 0, "behind it"})
			uploader.send("vote", number(2))
			behind := uploader.send("tpc_finish", number(2))
			uploader.flush()
			if err := slow.WaitFor(t.Context(), storagetest.CallTakeBlobs, 1); err != nil {
				t.Fatal(err)
			}
			before := other.commit(write{3, 0, "small"})
			slow.Release()
			first, _ := uploader.reply(upload).Args.TID()
			second, _ := uploader.reply(behind).Args.TID()
			if before >= first || first >= second {
				t.Errorf("the small transaction is %v, the upload %v, what came behind it %v", before, first, second)
			}
			blob, err := file.OpenBlob(t.Context(), 1, first)
			if err != nil {
				t.Fatal(err)
			}
			defer blob.Close()
			if got, err := io.ReadAll(blob); string(got) != "large" || err != nil {
				t.Errorf("the blob is %q, %v", got, err)
			}
		})
	}
}

// A client sends many transactions with blobs behind each other, more than a storage takes before their
// turn. None waits for one behind it.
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
