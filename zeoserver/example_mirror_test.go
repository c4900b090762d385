package zeoserver_test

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

// This example serves a mirror, and commits to it both through a client and directly.
func Example_mirror() {
	ctx := context.Background()
	mirror, err := raidstorage.Open(ctx, raidstorage.Config{
		Membership: &raidstorage.MemoryRegister{},
		Backends:   []storage.Backend{memstorage.Backend("one"), memstorage.Backend("two")},
	})
	if err != nil {
		log.Fatal(err)
	}
	defer mirror.Close()

	server, err := zeoserver.New(zeoserver.Config{Storages: map[string]storage.Storage{"1": mirror}})
	if err != nil {
		log.Fatal(err)
	}
	defer server.Close()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		log.Fatal(err)
	}
	go server.Serve(listener)

	client, err := zeoclient.Open(ctx, zeoclient.Options{Addresses: []string{listener.Addr().String()}, CacheBytes: 1 << 20})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	_, err = storage.Update(ctx, client, storage.Meta{}, func(txn storage.Txn) error {
		return txn.Store(ctx, 1, 0, []byte("hello"))
	})
	if err != nil {
		log.Fatal(err)
	}
	_, err = storage.Transact(ctx, mirror, storage.Meta{}, func(tx *storage.Tx) error {
		data, err := tx.Get(1)
		if err != nil {
			return err
		}
		return tx.Put(1, append(data, ", client"...))
	})
	if err != nil {
		log.Fatal(err)
	}
	err = storage.View(ctx, client, func(tx *storage.Tx) error {
		data, err := tx.Get(1)
		fmt.Println(string(data))
		return err
	})
	if err != nil {
		log.Fatal(err)
	}
	// Output: hello, client
}
