package raidstorage_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strconv"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/memstorage"
)

// This example opens a mirror of two files, stores an object and loads it.
func Example() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "example") // in production, each file has its own disk
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	mirror, err := raidstorage.Open(ctx, raidstorage.Config{
		StateDir: dir + "/state",
		Backends: []raidstorage.Backend{
			filestorage.Backend("one", dir+"/one.fs", filestorage.Options{}),
			filestorage.Backend("two", dir+"/two.fs", filestorage.Options{}),
		},
	})
	if err != nil {
		log.Fatal(err)
	}
	defer mirror.Close()

	oids, err := mirror.NewOIDs(ctx, 1)
	if err != nil {
		log.Fatal(err)
	}
	_, err = raidstorage.Update(ctx, mirror, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
		return txn.Store(ctx, oids[0], 0, []byte("hello"))
	})
	if err != nil {
		log.Fatal(err)
	}
	revision, err := raidstorage.Load(ctx, mirror, oids[0])
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("%s from a mirror that is %v\n", revision.Data, mirror.Status().Condition)
	// Output: hello from a mirror that is optimal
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
