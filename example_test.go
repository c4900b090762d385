package raidstorage_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strconv"
	"sync"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/memstorage"
)

// This example creates an object, and deletes it in a second transaction.
func ExampleTransact() {
	ctx := context.Background()
	s := memstorage.New("example") // or a mirror, a file or a ZEO client
	defer s.Close()

	var oid raidstorage.OID
	_, err := raidstorage.Transact(ctx, s, raidstorage.Meta{}, func(tx *raidstorage.Tx) (err error) {
		oid, err = tx.Create([]byte("hello"))
		return err
	})
	if err != nil {
		log.Fatal(err)
	}
	_, err = raidstorage.Transact(ctx, s, raidstorage.Meta{Description: []byte("clean up")}, func(tx *raidstorage.Tx) error {
		if err := tx.Delete(oid); err != nil {
			return err
		}
		_, err := tx.Get(oid) // the transaction sees its own changes
		_, missing := errors.AsType[*raidstorage.NotFoundError](err)
		fmt.Println("missing:", missing)
		return nil
	})
	if err != nil {
		log.Fatal(err)
	}
	// Output: missing: true
}

// put commits one object.
func put(s raidstorage.Storage, oid raidstorage.OID, data string) {
	_, err := raidstorage.Transact(context.Background(), s, raidstorage.Meta{}, func(tx *raidstorage.Tx) error {
		return tx.Put(oid, []byte(data))
	})
	if err != nil {
		log.Fatal(err)
	}
}

// This example shows that a view does not see a concurrent commit.
func ExampleView() {
	s := memstorage.New("example")
	defer s.Close()
	put(s, 1, "before")

	err := raidstorage.View(context.Background(), s, func(tx *raidstorage.Tx) error {
		put(s, 1, "during")
		data, err := tx.Get(1)
		fmt.Println(string(data))
		return err
	})
	if err != nil {
		log.Fatal(err)
	}
	// Output: before
}

// This example prints the changes of another goroutine.
func ExampleFollow() {
	ctx := context.Background()
	s := memstorage.New("example")
	defer s.Close()
	var writer sync.WaitGroup
	defer writer.Wait()
	writer.Go(func() {
		put(s, 1, "first")
		put(s, 2, "last")
	})

	for txn, err := range raidstorage.Follow(ctx, s, 0) {
		if err != nil {
			log.Fatal(err)
		}
		for record, err := range txn.Records {
			if err != nil {
				log.Fatal(err)
			}
			fmt.Printf("object %d is now %q\n", record.OID, record.Data) // Data is nil for a deletion
			if string(record.Data) == "last" {
				return
			}
		}
	}
	// Output:
	// object 1 is now "first"
	// object 2 is now "last"
}

// This example copies a storage into a file, and later adds what has been committed since.
func ExampleCopy() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "example")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	s := memstorage.New("example")
	defer s.Close()
	file, err := filestorage.Open(ctx, dir+"/copy.fs", filestorage.Options{})
	if err != nil {
		log.Fatal(err)
	}
	defer file.Close()

	for _, data := range []string{"Monday", "Tuesday"} {
		put(s, 1, data)
		if _, err := raidstorage.Copy(ctx, file, s, raidstorage.CopyOptions{}); err != nil {
			log.Fatal(err)
		}
		rev, err := raidstorage.Load(ctx, file, 1)
		fmt.Println(string(rev.Data), err)
	}
	// Output:
	// Monday <nil>
	// Tuesday <nil>
}

// This example removes the old revisions of records that are not pickles.
func ExampleMirror_Pack() {
	ctx := context.Background()
	mirror, err := raidstorage.Open(ctx, raidstorage.Config{
		Membership: &raidstorage.MemoryRegister{},
		Backends:   []raidstorage.Backend{memstorage.Backend("one"), memstorage.Backend("two")},
	})
	if err != nil {
		log.Fatal(err)
	}
	defer mirror.Close()
	put(mirror, 1, "old")
	put(mirror, 1, "new")

	if err := mirror.Pack(ctx, raidstorage.PackOptions{Through: raidstorage.MaxTID}); err != nil {
		log.Fatal(err)
	}
	revisions, err := mirror.History(ctx, 1, 10)
	fmt.Println(len(revisions), err)
	// Output: 1 <nil>
}

// This example increments a counter. Any number of goroutines can do so concurrently.
func ExampleUpdate() {
	ctx := context.Background()
	s := memstorage.New("example") // or a mirror, a file or a ZEO client
	defer s.Close()
	const counter raidstorage.OID = 1

	for range 3 {
		_, err := raidstorage.Update(ctx, s, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
			rev, err := raidstorage.Load(ctx, s, counter)
			if _, missing := errors.AsType[*raidstorage.NotFoundError](err); missing {
				return txn.Store(ctx, counter, 0, []byte("1"))
			} else if err != nil {
				return err
			}
			n, err := strconv.Atoi(string(rev.Data))
			if err != nil {
				return err
			}
			return txn.Store(ctx, counter, rev.Serial, []byte(strconv.Itoa(n+1)))
		})
		if err != nil {
			log.Fatal(err)
		}
	}
	rev, err := raidstorage.Load(ctx, s, counter)
	fmt.Println(string(rev.Data), err)
	// Output: 3 <nil>
}

// This example adds a backend to a running mirror, waits for its resync, and compares the replicas.
func ExampleMirror_Add() {
	ctx := context.Background()
	mirror, err := raidstorage.Open(ctx, raidstorage.Config{
		Membership: &raidstorage.MemoryRegister{},
		Backends:   []raidstorage.Backend{memstorage.Backend("one")},
	})
	if err != nil {
		log.Fatal(err)
	}
	defer mirror.Close()

	if err := mirror.Add(ctx, memstorage.Backend("two")); err != nil {
		log.Fatal(err)
	}
	if err := mirror.WaitForBackend(ctx, "two", raidstorage.StateInSync); err != nil {
		log.Fatal(err)
	}
	report, err := mirror.Verify(ctx, raidstorage.VerifyOptions{})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("compared:", report.Backends, "findings:", report.Findings)
	// Output: compared: [one two] findings: 0
}

// This example follows the state changes of a backend that an operator takes out of service.
func ExampleMirror_Watch() {
	ctx := context.Background()
	mirror, err := raidstorage.Open(ctx, raidstorage.Config{
		Membership: &raidstorage.MemoryRegister{},
		Backends:   []raidstorage.Backend{memstorage.Backend("one"), memstorage.Backend("two")},
	})
	if err != nil {
		log.Fatal(err)
	}
	defer mirror.Close()

	events := mirror.Watch(ctx)
	if err := mirror.Disable(ctx, "two", "maintenance"); err != nil {
		log.Fatal(err)
	}
	for e := range events {
		if e.Kind == raidstorage.EventState {
			fmt.Printf("backend %s is %v, and the mirror is %v\n", e.Backend, e.To, e.Condition)
			break
		}
	}
	// Output: backend two is disabled, and the mirror is degraded
}
