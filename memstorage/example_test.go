package memstorage_test

import (
	"context"
	"fmt"
	"log"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
)

// This example simulates a restart: the data outlives the handle that wrote it.
func ExampleStorage_Another() {
	ctx := context.Background()
	first := memstorage.New("first")
	_, err := storage.Update(ctx, first, storage.Meta{}, func(txn storage.Txn) error {
		return txn.Store(ctx, 1, 0, []byte("hello"))
	})
	if err != nil {
		log.Fatal(err)
	}
	first.Close()

	second := first.Another("second")
	defer second.Close()
	rev, err := storage.Load(ctx, second, 1)
	fmt.Println(string(rev.Data), err)
	// Output: hello <nil>
}

// This example opens a mirror that needs no disk. In a test, use storagetest.NewMirror instead.
func ExampleBackend() {
	mirror, err := raidstorage.Open(context.Background(), raidstorage.Config{
		Membership: &raidstorage.MemoryRegister{},
		Backends:   []storage.Backend{memstorage.Backend("one"), memstorage.Backend("two")},
	})
	if err != nil {
		log.Fatal(err)
	}
	defer mirror.Close()
	fmt.Println(mirror.Status().Condition)
	// Output: optimal
}
