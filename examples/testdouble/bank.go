// Package testdouble shows how to test code that uses a storage, without a disk
// but with the faults of a real storage. This file is the code under test: it
// transfers money between accounts, atomically and at most once. The test runs
// it against a mirror of in-memory storages with injected faults.
package testdouble

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/zeoraid/raidstorage"
)

// attempts limits how often a transfer is retried after a conflict.
const attempts = 10

// Balance returns the balance of an account, or a [*raidstorage.NotFoundError]
// if the account does not exist.
func Balance(ctx context.Context, s raidstorage.Storage, account raidstorage.OID) (uint64, error) {
	rev, err := s.LoadBefore(ctx, account, raidstorage.MaxTID)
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
	var err error
	for range attempts {
		err = transferOnce(ctx, s, from, to, amount)
		if unknown, ok := errors.AsType[*raidstorage.OutcomeUnknownError](err); ok {
			return resolve(ctx, s, from, unknown)
		}
		if _, conflict := errors.AsType[*raidstorage.ConflictError](err); !conflict {
			return err
		}
	}
	return fmt.Errorf("transfer failed after %d attempts: %w", attempts, err)
}

func transferOnce(ctx context.Context, s raidstorage.Storage, from, to raidstorage.OID, amount uint64) error {
	txn, err := s.Begin(ctx, raidstorage.Meta{Description: []byte("transfer")})
	if err != nil {
		return err
	}
	defer txn.Abort(context.WithoutCancel(ctx)) // has no effect after Finish
	if err := change(ctx, s, txn, from, amount, 0); err != nil {
		return err
	}
	if err := change(ctx, s, txn, to, 0, amount); err != nil {
		return err
	}
	if _, err := txn.Vote(ctx); err != nil {
		return err
	}
	_, err = txn.Finish(ctx)
	return err
}

func change(ctx context.Context, s raidstorage.Storage, txn raidstorage.Txn, account raidstorage.OID, take, give uint64) error {
	rev, err := s.LoadBefore(ctx, account, raidstorage.MaxTID)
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

// resolve determines whether a transfer was committed. A mirror settles
// in-doubt transactions before the next vote, so resolve votes an empty
// transaction and then looks for the revision.
func resolve(ctx context.Context, s raidstorage.Storage, account raidstorage.OID, unknown *raidstorage.OutcomeUnknownError) error {
	txn, err := s.Begin(ctx, raidstorage.Meta{})
	if err != nil {
		return errors.Join(unknown, err)
	}
	_, err = txn.Vote(ctx)
	if err := errors.Join(err, txn.Abort(context.WithoutCancel(ctx))); err != nil {
		return errors.Join(unknown, err)
	}
	_, err = raidstorage.LoadSerial(ctx, s, account, unknown.TID)
	if _, ok := errors.AsType[*raidstorage.NotFoundError](err); ok {
		return fmt.Errorf("the transfer was not committed: %w", unknown.Err)
	}
	return err
}

func encode(balance uint64) []byte { return binary.BigEndian.AppendUint64(nil, balance) }

func decode(record []byte) (uint64, error) {
	if len(record) != 8 {
		return 0, fmt.Errorf("invalid account record of %d bytes", len(record))
	}
	return binary.BigEndian.Uint64(record), nil
}
