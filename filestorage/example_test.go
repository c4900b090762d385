package filestorage_test

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"strings"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
)

// This example stores a record with a blob in a single Data.fs, and reads the blob back.
func ExampleOpen() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "example")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	s, err := filestorage.Open(ctx, dir+"/Data.fs", filestorage.Options{BlobDir: dir + "/blobs"})
	if err != nil {
		log.Fatal(err)
	}
	defer s.Close()
	tid, err := storage.Update(ctx, s, storage.Meta{}, func(txn storage.Txn) error {
		return storage.StoreBlob(ctx, txn, 1, 0, []byte("record"), strings.NewReader("a large file"))
	})
	if err != nil {
		log.Fatal(err)
	}
	blob, err := s.OpenBlob(ctx, 1, tid)
	if err != nil {
		log.Fatal(err)
	}
	defer blob.Close()
	data, err := io.ReadAll(blob)
	fmt.Println(string(data), err)
	// Output: a large file <nil>
}

// This example mirrors two files, each with its own blob directory.
func ExampleBackend() {
	dir, err := os.MkdirTemp("", "example") // in production, each backend has its own disk
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	mirror, err := raidstorage.Open(context.Background(), raidstorage.Config{
		StateDir: dir + "/state",
		Backends: []storage.Backend{
			filestorage.Backend("one", dir+"/one.fs", filestorage.Options{BlobDir: dir + "/one-blobs"}),
			filestorage.Backend("two", dir+"/two.fs", filestorage.Options{BlobDir: dir + "/two-blobs"}),
		},
	})
	if err != nil {
		log.Fatal(err)
	}
	defer mirror.Close()
	fmt.Println("in sync:", mirror.Status().Membership.InSync)
	// Output: in sync: [one two]
}
