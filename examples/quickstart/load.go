package main

import (
	"context"
	"errors"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
)

// load copies any Data.fs into the mirror, preserving the tid, metadata and
// records of each transaction.
func (d *demo) load(ctx context.Context) (err error) {
	source, err := filestorage.Open(ctx, d.db, filestorage.Options{ReadOnly: true})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, source.Close()) }()
	var n, done, size int64
	if _, size, err = source.Size(ctx); err != nil {
		return err
	}
	for txn, err := range source.Iterate(ctx, 0, raidstorage.MaxTID) {
		if err != nil {
			return err
		}
		if err := restore(ctx, d.mirror, txn); err != nil {
			return err
		}
		n++
		done += txn.Size
		// The number of transactions is unknown, so progress is the position in
		// the file.
		d.screen.progress("load", n, n*max(size-done, 0)/max(done, 1))
	}
	d.screen.say("Loaded %d transactions from %s.", n, d.db)
	return nil
}

// restore appends txn to a storage unchanged.
func restore(ctx context.Context, to raidstorage.Storage, txn *raidstorage.Transaction) error {
	t, err := to.Begin(ctx, txn.Meta)
	if err != nil {
		return err
	}
	for rec, err := range txn.Records {
		if err == nil {
			err = t.Restore(ctx, rec)
		}
		if err != nil {
			return errors.Join(err, t.Abort(ctx))
		}
	}
	if _, err := t.Vote(ctx); err != nil {
		return err
	}
	_, err = t.Finish(ctx)
	return err
}
