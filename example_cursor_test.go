package raidstorage_test

import (
	"context"
	"errors"
	"fmt"
	"log"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/memstorage"
)

// This example indexes a packed database, and is interrupted after each transaction.
func ExampleCursor() {
	ctx := context.Background()
	s := memstorage.New("example")
	defer s.Close()
	put(s, 1, "first")
	put(s, 2, "second")
	last, err := s.LastTID(ctx)
	if err := errors.Join(err, s.Pack(ctx, raidstorage.PackOptions{Through: last})); err != nil {
		log.Fatal(err)
	}

	var saved raidstorage.Cursor // a real program keeps it with its index
	interrupted := errors.New("interrupted")
	index := func(txn *raidstorage.Transaction, cursor raidstorage.Cursor) error {
		for record, err := range txn.Records {
			if err != nil {
				return err
			}
			fmt.Printf("object %d is %q\n", record.OID, record.Data)
		}
		saved = cursor
		return interrupted
	}
	run := func(cursor raidstorage.Cursor) error {
		for txn, err := range cursor.Follow(ctx, s) {
			if err != nil {
				return err
			}
			cursor.After = txn.TID
			if err := index(txn, cursor); err != nil { // saves the changes and the cursor together
				return err
			}
		}
		return nil
	}
	for saved.After != last {
		if err := run(saved); err != interrupted {
			log.Fatal(err)
		}
	}
	// Output:
	// object 1 is "first"
	// object 2 is "second"
}
