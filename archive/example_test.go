package archive_test

import (
	"context"
	"fmt"
	"log"
	"os"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/backup"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/memstorage"
)

// This example backs a mirror up continuously, and restores the state before a mistake.
func Example() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "example")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	store := archive.Dir(dir + "/backup")
	archived, err := archive.Init(ctx, store, archive.Options{}) // once; afterwards, use archive.Open
	if err != nil {
		log.Fatal(err)
	}
	archiver, err := archive.NewArchiver(store, archive.Config{})
	if err != nil {
		log.Fatal(err)
	}
	mirror, err := backup.Open(ctx, raidstorage.Config{
		StateDir: dir + "/state",
		Backends: []raidstorage.Backend{memstorage.Backend("one"), memstorage.Backend("two")},
	}, map[string]*archive.Archiver{"local": archiver})
	if err != nil {
		log.Fatal(err)
	}

	put := func(data string) raidstorage.TID {
		tid, err := raidstorage.Transact(ctx, mirror, raidstorage.Meta{}, func(tx *raidstorage.Tx) error {
			return tx.Put(1, []byte(data))
		})
		if err != nil {
			log.Fatal(err)
		}
		return tid
	}
	good := put("good")
	put("mistake")

	if err := mirror.Close(); err != nil { // uploads the remaining transactions
		log.Fatal(err)
	}

	restored, err := filestorage.Open(ctx, dir+"/restored.fs", filestorage.Options{})
	if err != nil {
		log.Fatal(err)
	}
	defer restored.Close()
	if _, err := archived.Restore(ctx, restored, archive.Target{At: good}); err != nil {
		log.Fatal(err)
	}
	rev, err := raidstorage.Load(ctx, restored, 1)
	fmt.Println(string(rev.Data), err)
	// Output: good <nil>
}
