// Package wrap shows how to insert your own layer between a mirror and a
// backend. The example is a storage that compresses the records of any other
// storage.
//
// This file shows which optional interfaces a wrapper can forward and how it
// declares them. The test uses storagetest.Run to check that the wrapper
// satisfies the storage contract.
package wrap

import (
	"compress/flate"
	"context"
	"iter"
	"reflect"
	"sync"

	"github.com/zeoraid/raidstorage"
)

// Compressed is a storage that keeps its records compressed in another storage.
// It is safe for concurrent use.
//
// The inner storage is a named field rather than embedded. With embedding, any
// method that the wrapper forgot to override would pass data through
// unconverted.
type Compressed struct {
	inner raidstorage.Storage

	mu    sync.Mutex    // guards flate
	flate *flate.Writer // reused, because creating a writer costs more than compressing a record
}

// Some interfaces are not forwarded: Packer, because the inner storage cannot
// find references in compressed records; BlobLoader, because blobs would have
// to be compressed too; and Sizer and RecordIterator, to keep the example
// short. Compressed lacks their methods, so Can rejects them.
var (
	_ raidstorage.Storage   = (*Compressed)(nil)
	_ raidstorage.Wrapper   = (*Compressed)(nil)
	_ raidstorage.Undoer    = (*Compressed)(nil)
	_ raidstorage.Historian = (*Compressed)(nil)
	_ raidstorage.Notifier  = (*Compressed)(nil)
	_ raidstorage.Truncater = (*Compressed)(nil)
	_ raidstorage.Checker   = (*Compressed)(nil)
)

// Compress returns a storage that keeps its records compressed in inner, which must
// be empty or have been filled by a Compressed. Closing it closes inner.
func Compress(inner raidstorage.Storage) *Compressed {
	w, _ := flate.NewWriter(nil, flate.BestSpeed) // fails only for an invalid level
	return &Compressed{inner: inner, flate: w}
}

// Supports implements [raidstorage.Wrapper]. Compressed supports an optional
// interface if it has the methods and the inner storage supports it too.
func (c *Compressed) Supports(capability reflect.Type) bool {
	if capability == reflect.TypeFor[raidstorage.Wrapper]() {
		return true
	}
	return raidstorage.Supports(c.inner, capability)
}

// Name implements [raidstorage.Storage].
func (c *Compressed) Name() string { return c.inner.Name() + " (compressed)" }

// LastTID implements [raidstorage.Storage].
func (c *Compressed) LastTID(ctx context.Context) (raidstorage.TID, error) {
	return c.inner.LastTID(ctx)
}

// NewOIDs implements [raidstorage.Storage].
func (c *Compressed) NewOIDs(ctx context.Context, n int) ([]raidstorage.OID, error) {
	return c.inner.NewOIDs(ctx, n)
}

// Close implements [raidstorage.Storage].
func (c *Compressed) Close() error { return c.inner.Close() }

// LoadBefore implements [raidstorage.Storage].
func (c *Compressed) LoadBefore(ctx context.Context, oid raidstorage.OID, before raidstorage.TID) (raidstorage.Revision, error) {
	rev, err := c.inner.LoadBefore(ctx, oid, before)
	if err != nil {
		return raidstorage.Revision{}, err
	}
	rev.Data, err = c.unpack(oid, rev.Serial, rev.Data)
	return rev, err
}

// Iterate implements [raidstorage.Storage]. It yields decompressed records, so
// resync and verification see the same log as on an uncompressed backend.
func (c *Compressed) Iterate(ctx context.Context, from, through raidstorage.TID) iter.Seq2[*raidstorage.Transaction, error] {
	return func(yield func(*raidstorage.Transaction, error) bool) {
		for txn, err := range c.inner.Iterate(ctx, from, through) {
			if err == nil {
				txn = c.transaction(txn)
			}
			if !yield(txn, err) || err != nil {
				return
			}
		}
	}
}

// transaction returns txn with its records decompressed.
func (c *Compressed) transaction(txn *raidstorage.Transaction) *raidstorage.Transaction {
	plain := *txn
	plain.Records = func(yield func(raidstorage.Record, error) bool) {
		for rec, err := range txn.Records {
			if err == nil {
				rec.Data, err = c.unpack(rec.OID, rec.TID, rec.Data)
			}
			if !yield(rec, err) || err != nil {
				return
			}
		}
	}
	return &plain
}

// Begin implements [raidstorage.Storage]. The transaction implements
// [raidstorage.UndoTxn] only if the inner one does, because callers detect undo
// support by type assertion.
func (c *Compressed) Begin(ctx context.Context, meta raidstorage.Meta) (raidstorage.Txn, error) {
	inner, err := c.inner.Begin(ctx, meta)
	if err != nil {
		return nil, err
	}
	t := txn{inner, c}
	if u, ok := inner.(raidstorage.UndoTxn); ok {
		return undoTxn{t, u}, nil
	}
	return t, nil
}

// txn is a transaction without undo. Embedding is safe here: the promoted
// methods carry no record data, and the interface is fixed.
type txn struct {
	raidstorage.Txn
	c *Compressed
}

// Store implements [raidstorage.Txn].
func (t txn) Store(ctx context.Context, oid raidstorage.OID, serial raidstorage.TID, data []byte) error {
	packed, err := t.c.pack(data)
	if err != nil {
		return err
	}
	return t.Txn.Store(ctx, oid, serial, packed)
}

// Restore implements [raidstorage.Txn].
func (t txn) Restore(ctx context.Context, record raidstorage.Record) (err error) {
	if record.OpenBlob != nil {
		return &raidstorage.UnsupportedError{Capability: "BlobLoader"}
	}
	if record.Data, err = t.c.pack(record.Data); err != nil {
		return err
	}
	return t.Txn.Restore(ctx, record)
}

// undoTxn is a transaction with undo, which compression does not affect.
type undoTxn struct {
	txn
	undoer raidstorage.UndoTxn
}

// Undo implements [raidstorage.UndoTxn].
func (t undoTxn) Undo(ctx context.Context, tid raidstorage.TID) error { return t.undoer.Undo(ctx, tid) }
