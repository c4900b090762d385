// First commits one key to a mirror of two files. The README shows this program.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/kv"
)

func main() {
	if err := run(context.Background(), "zeoraid-data"); err != nil {
		log.Fatal(err)
	}
}

// run keeps everything in dir. In production, each backend has its own disk.
func run(ctx context.Context, dir string) error {
	if err := errors.Join(os.MkdirAll(dir+"/left", 0o755), os.MkdirAll(dir+"/right", 0o755)); err != nil {
		return err
	}
	mirror, err := raidstorage.Open(ctx, raidstorage.Config{StateDir: dir + "/state", Backends: []raidstorage.Backend{
		filestorage.Backend("left", dir+"/left/Data.fs", filestorage.Options{}),
		filestorage.Backend("right", dir+"/right/Data.fs", filestorage.Options{}),
	}})
	if err != nil {
		return err
	}
	defer mirror.Close()

	// The transaction is serializable. After a conflict, Transact runs the function again.
	_, err = raidstorage.Transact(ctx, mirror, raidstorage.Meta{}, func(tx *raidstorage.Tx) error {
		notes, err := kv.Open(tx, "notes")
		if err != nil {
			return err
		}
		return notes.Put("greeting", []byte("hello"))
	})
	if err != nil {
		return err
	}

	var greeting []byte
	err = raidstorage.View(ctx, mirror, func(tx *raidstorage.Tx) error {
		notes, err := kv.Open(tx, "notes")
		if err != nil {
			return err
		}
		greeting, err = notes.Get("greeting")
		return err
	})
	if err != nil {
		return err
	}
	fmt.Printf("the greeting is %q\n", greeting)
	status := mirror.Status()
	fmt.Printf("the mirror is %v, in sync: %v\n", status.Condition, status.Membership.InSync)
	return nil
}
