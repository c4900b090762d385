package wrap_test

import (
	"context"
	"fmt"
	"log"
	"os"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/examples/wrap"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func compressedBackend(name, path string) raidstorage.Backend {
	backend := filestorage.Backend(name, path, filestorage.Options{BlobDir: path + ".blobs", References: wrap.References})
	open := backend.Open
	backend.Open = func(ctx context.Context) (raidstorage.Storage, error) {
		file, err := open(ctx)
		if err != nil {
			return nil, err
		}
		return wrap.Compress(file), nil
	}
	return backend
}

// This example collects the garbage of a mirror of two compressed files.
func Example() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "wrap")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	mirror, err := raidstorage.Open(ctx, raidstorage.Config{
		StateDir: dir + "/state",
		Backends: []raidstorage.Backend{compressedBackend("one", dir+"/one.fs"), compressedBackend("two", dir+"/two.fs")},
	})
	if err != nil {
		log.Fatal(err)
	}
	defer mirror.Close()

	records := []string{storagetest.Pickled("root", 1), storagetest.Pickled("in use"), storagetest.Pickled("garbage")}
	tid, err := raidstorage.Update(ctx, mirror, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
		for oid, record := range records {
			if err := txn.Store(ctx, raidstorage.OID(oid), 0, []byte(record)); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		log.Fatal(err)
	}
	if err := mirror.Pack(ctx, raidstorage.PackOptions{Through: tid, GC: true}); err != nil {
		log.Fatal(err)
	}
	for oid := range records {
		_, err := raidstorage.Load(ctx, mirror, raidstorage.OID(oid))
		fmt.Println("object", oid, "exists:", err == nil)
	}
	// Output:
	// object 0 exists: true
	// object 1 exists: true
	// object 2 exists: false
}
