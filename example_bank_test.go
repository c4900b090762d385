package raidstorage_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strconv"
	"sync"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
)

func transfer(ctx context.Context, s raidstorage.Storage, from, to raidstorage.OID, amount int) error {
	_, err := raidstorage.Transact(ctx, s, raidstorage.Meta{}, func(tx *raidstorage.Tx) error {
		add := func(account raidstorage.OID, change int) error {
			data, err := tx.Get(account)
			balance, invalid := strconv.Atoi(string(data))
			if err != nil || invalid != nil || balance+change < 0 {
				return cmp.Or(err, invalid, errors.New("insufficient funds"))
			}
			return tx.Put(account, []byte(strconv.Itoa(balance+change)))
		}
		return errors.Join(add(from, -amount), add(to, amount))
	})
	return err
}

// This example keeps bank accounts in a mirror of two files. Of fifteen concurrent transfers, exactly
// the fourteen that the balance covers succeed.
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

	const alice, bob raidstorage.OID = 1, 2
	_, err = raidstorage.Transact(ctx, mirror, raidstorage.Meta{}, func(tx *raidstorage.Tx) error {
		return errors.Join(tx.Put(alice, []byte("100")), tx.Put(bob, []byte("0")))
	})
	if err != nil {
		log.Fatal(err)
	}

	var transfers sync.WaitGroup
	for range 15 {
		transfers.Go(func() {
			if err := transfer(ctx, mirror, alice, bob, 7); err != nil {
				fmt.Println(err)
			}
		})
	}
	transfers.Wait()

	err = raidstorage.View(ctx, mirror, func(tx *raidstorage.Tx) error {
		a, errA := tx.Get(alice)
		b, errB := tx.Get(bob)
		fmt.Printf("Alice has %s, and Bob has %s\n", a, b)
		return errors.Join(errA, errB)
	})
	if err != nil {
		log.Fatal(err)
	}
	// Output:
	// insufficient funds
	// Alice has 2, and Bob has 98
}
