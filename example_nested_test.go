package raidstorage_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
)

func mirrorBackend(name string, cfg raidstorage.Config) raidstorage.Backend {
	return raidstorage.Backend{Name: name, Open: func(ctx context.Context) (raidstorage.Storage, error) {
		inner, err := raidstorage.Open(ctx, cfg)
		if err != nil {
			return nil, err
		}
		return inner, nil
	}}
}

func openNested(ctx context.Context, dir string) (*raidstorage.Mirror, error) {
	return raidstorage.Open(ctx, raidstorage.Config{StateDir: dir + "/state", Backends: []raidstorage.Backend{
		mirrorBackend("pair", raidstorage.Config{Name: "pair", StateDir: dir + "/pair-state", Backends: []raidstorage.Backend{
			filestorage.Backend("one", dir+"/one/Data.fs", filestorage.Options{}),
			filestorage.Backend("two", dir+"/two/Data.fs", filestorage.Options{}),
		}}),
		filestorage.Backend("three", dir+"/three/Data.fs", filestorage.Options{}),
	}})
}

// This example uses a mirror as a backend of another. The outer mirror warns when the inner one has lost a disk.
func ExampleOpen_nested() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "nested")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	if err := errors.Join(os.Mkdir(dir+"/one", 0o700), os.Mkdir(dir+"/two", 0o700), os.Mkdir(dir+"/three", 0o700)); err != nil {
		log.Fatal(err)
	}
	mirror, err := openNested(ctx, dir)
	if err != nil {
		log.Fatal(err)
	}
	put(mirror, 1, "on three disks")
	if err := errors.Join(mirror.Close(), os.RemoveAll(dir+"/two")); err != nil {
		log.Fatal(err)
	}

	if mirror, err = openNested(ctx, dir); err != nil {
		log.Fatal(err)
	}
	defer mirror.Close()
	status := mirror.Status()
	fmt.Println(status.Condition)
	for _, w := range status.Warnings {
		fmt.Println(w.Kind, w.Backend)
	}
	// Output:
	// optimal
	// nested-mirror pair
}
