// Package testdouble shows how to test code that uses a storage, without a disk
// but with the faults of a real storage. This file is the code under test: it
// transfers money between accounts, atomically and at most once. The test runs
// it against a mirror of in-memory storages with injected faults.
package testdouble

import (
	"context"
	"encoding/binary"
	"fmt"

	"github.com/zeoraid/raidstorage"
)

// Balance returns the balance of an account, or a [*raidstorage.NotFoundError]
// if the account does not exist.
func Balance(ctx context.Context, s raidstorage.Storage, account raidstorage.OID) (uint64, error) {
	rev, err := raidstorage.Load(ctx, s, account)
	if err != nil {
		return 0, err
	}
	return decode(rev.Data)
}

// Transfer moves an amount between two existing accounts, either exactly once
// or not at all. It returns a [*raidstorage.OutcomeUnknownError] if it cannot
// determine which happened.
func Transfer(ctx context.Context, s raidstorage.Storage, from, to raidstorage.OID, amount uint64) error {
	if from == to { // the second store would overwrite the first
		_, err := Balance(ctx, s, from)
		return err
	}
	_, err := raidstorage.Update(ctx, s, raidstorage.Meta{Description: []byte("transfer")}, func(txn raidstorage.Txn) error {
		if err := change(ctx, s, txn, from, amount, 0); err != nil {
			return err
		}
		return change(ctx, s, txn, to, 0, amount)
	})
	return err
}

func change(ctx context.Context, s raidstorage.Storage, txn raidstorage.Txn, account raidstorage.OID, take, give uint64) error {
	rev, err := raidstorage.Load(ctx, s, account)
	if err != nil {
		return err
	}
	balance, err := decode(rev.Data)
	if err != nil {
		return err
	}
	if balance < take {
		return fmt.Errorf("account %v has a balance of %d, needs %d", account, balance, take)
	}
	return txn.Store(ctx, account, rev.Serial, encode(balance-take+give))
}

func encode(balance uint64) []byte { return binary.BigEndian.AppendUint64(nil, balance) }

func decode(record []byte) (uint64, error) {
	if len(record) != 8 {
		return 0, fmt.Errorf("invalid account record of %d bytes", len(record))
	}
	return binary.BigEndian.Uint64(record), nil
}
