package zeoclient_test

import (
	"context"
	"fmt"
	"log"
	"net"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoclient"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// This example mirrors a local storage and a storage on a ZEO server.
func ExampleBackend() {
	ctx := context.Background()
	remote := memstorage.New("remote")
	server, err := zeoserver.New(zeoserver.Config{Storages: map[string]storage.Storage{"1": remote}})
	if err != nil {
		log.Fatal(err)
	}
	defer server.Close()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		log.Fatal(err)
	}
	go server.Serve(listener)

	mirror, err := raidstorage.Open(ctx, raidstorage.Config{
		Membership: &raidstorage.MemoryRegister{},
		Backends: []storage.Backend{
			memstorage.Backend("local"),
			zeoclient.Backend("remote", zeoclient.Options{Addresses: []string{listener.Addr().String()}}),
		},
	})
	if err != nil {
		log.Fatal(err)
	}
	defer mirror.Close()
	_, err = storage.Update(ctx, mirror, storage.Meta{}, func(txn storage.Txn) error {
		return txn.Store(ctx, 1, 0, []byte("hello"))
	})
	if err != nil {
		log.Fatal(err)
	}
	rev, err := storage.Load(ctx, remote, 1)
	fmt.Println(string(rev.Data), err)
	// Output: hello <nil>
}
