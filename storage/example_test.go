package storage_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"sync/atomic"

	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
)

// This example copies one object to another, provided that the source does not change meanwhile.
func ExampleUpdate() {
	ctx := context.Background()
	s := memstorage.New("example")
	defer s.Close()
	const source, target storage.OID = 1, 2
	_, err := storage.Update(ctx, s, storage.Meta{}, func(txn storage.Txn) error {
		return txn.Store(ctx, source, 0, []byte("hello"))
	})
	if err != nil {
		log.Fatal(err)
	}

	_, err = storage.Update(ctx, s, storage.Meta{Description: []byte("copy")}, func(txn storage.Txn) error {
		rev, err := storage.Load(ctx, s, source)
		if err != nil {
			return err
		}
		if err := txn.CheckCurrent(ctx, source, rev.Serial); err != nil {
			return err
		}
		return txn.Store(ctx, target, 0, rev.Data)
	})
	switch _, unknown := errors.AsType[*storage.OutcomeUnknownError](err); {
	case err == nil:
		fmt.Println("committed")
	case unknown:
		fmt.Println("possibly committed:", err)
	default:
		fmt.Println("not committed:", err)
	}
	// Output: committed
}

// This example lists the revisions of an object, which not every storage can do.
func ExampleCan() {
	ctx := context.Background()
	var s storage.Storage = memstorage.New("example")
	defer s.Close()
	_, err := storage.Update(ctx, s, storage.Meta{User: []byte("ann")}, func(txn storage.Txn) error {
		return txn.Store(ctx, 1, 0, []byte("hello"))
	})
	if err != nil {
		log.Fatal(err)
	}

	historian, err := storage.Can[storage.Historian](s)
	if err != nil {
		log.Fatal(err) // matches errors.ErrUnsupported
	}
	history, err := historian.History(ctx, 1, 10)
	if err != nil {
		log.Fatal(err)
	}
	for _, info := range history {
		fmt.Printf("%s wrote %d bytes\n", info.User, info.Size)
	}
	// Output: ann wrote 5 bytes
}

// metered counts the loads of any storage.
type metered struct {
	storage.Forwarder
	loads atomic.Int64
}

func (m *metered) LoadBefore(ctx context.Context, oid storage.OID, before storage.TID) (storage.Revision, error) {
	m.loads.Add(1)
	return m.Inner.LoadBefore(ctx, oid, before)
}

// This example uses a wrapper that overrides only LoadBefore, and keeps the optional interfaces.
func ExampleForwarder() {
	s := &metered{Forwarder: storage.Forwarder{Inner: memstorage.New("example")}}
	defer s.Close()

	_, err := storage.Load(context.Background(), s, 1)
	fmt.Println(err)
	fmt.Println("loads:", s.loads.Load())
	_, err = storage.Can[storage.Packer](s)
	fmt.Println("can pack:", err == nil)
	// Output:
	// object 0000000000000001 does not exist
	// loads: 1
	// can pack: true
}
