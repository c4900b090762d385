// Package wrap shows how to insert your own layer between a mirror and a
// backend. The example is a storage that compresses the records of any other
// storage. To transform records in your own program, use raidstorage.WithCodec,
// which needs only the two functions that do the work. This package shows what a
// wrapper of your own must consider.
//
// The wrapper embeds a [storage.Forwarder], and overrides only the methods that
// carry record data. The inner storage packs, and collects garbage with
// [References]. The tests check the wrapper with storagetest.Run and
// storagetest.RunMirrored.
package wrap

import (
	"compress/flate"
	"context"
	"errors"
	"io"
	"iter"
	"reflect"
	"sync"

	"github.com/zeoraid/raidstorage/storage"
)

// Compressed is a storage that keeps its records compressed in another storage.
// It is safe for concurrent use.
type Compressed struct {
	storage.Forwarder

	mu    sync.Mutex    // guards flate
	flate *flate.Writer // reused, because creating a writer costs more than compressing a record
}

// Compress returns a storage that keeps its records compressed in inner, which must
// be empty or have been filled by a Compressed. Closing it closes inner. To collect
// garbage, inner needs [References].
func Compress(inner storage.Storage) *Compressed {
	w, _ := flate.NewWriter(nil, flate.BestSpeed) // fails only for an invalid level
	return &Compressed{Forwarder: storage.Forwarder{Inner: inner}, flate: w}
}

// Supports implements [storage.Wrapper]. A wrapper that transforms data lists the
// interfaces that it has considered. Without Mender, a mirror could not give the
// backend the blobs that it has lost. Sizes and pack estimates describe the
// compressed records.
func (c *Compressed) Supports(capability reflect.Type) bool {
	switch capability {
	case reflect.TypeFor[storage.Undoer](), reflect.TypeFor[storage.Historian](),
		reflect.TypeFor[storage.BlobLoader](), reflect.TypeFor[storage.BlobsBeside](),
		reflect.TypeFor[storage.Notifier](), reflect.TypeFor[storage.Truncater](),
		reflect.TypeFor[storage.Checker](), reflect.TypeFor[storage.Wrapper](),
		reflect.TypeFor[storage.Packer](), reflect.TypeFor[storage.GarbageFinder](),
		reflect.TypeFor[storage.KeptFinder](), reflect.TypeFor[storage.StagedPacker](),
		reflect.TypeFor[storage.PackEstimator](), reflect.TypeFor[storage.Sizer](),
		reflect.TypeFor[storage.RecordIterator](), reflect.TypeFor[storage.RoomTeller](),
		reflect.TypeFor[storage.Mender]():
		return c.Forwarder.Supports(capability)
	}
	return false
}

// Name implements [storage.Storage].
func (c *Compressed) Name() string { return c.Inner.Name() + " (compressed)" }

// LoadBefore implements [storage.Storage].
func (c *Compressed) LoadBefore(ctx context.Context, oid storage.OID, before storage.TID) (storage.Revision, error) {
	rev, err := c.Inner.LoadBefore(ctx, oid, before)
	if err != nil {
		return storage.Revision{}, err
	}
	rev.Data, err = c.decompress(oid, rev.Serial, rev.Data)
	return rev, err
}

// Iterate implements [storage.Storage]. It yields decompressed records, so
// resync and verification see the same log as on an uncompressed backend.
func (c *Compressed) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	return func(yield func(*storage.Transaction, error) bool) {
		for txn, err := range c.Inner.Iterate(ctx, from, through) {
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
func (c *Compressed) transaction(txn *storage.Transaction) *storage.Transaction {
	plain := *txn
	plain.Records = c.records(txn.Records)
	return &plain
}

// CurrentRecords implements [storage.RecordIterator]. A mirror needs it to resync a
// backend that has missed a pack.
func (c *Compressed) CurrentRecords(ctx context.Context, from storage.OID) iter.Seq2[storage.Record, error] {
	return c.records(c.Forwarder.CurrentRecords(ctx, from))
}

// records yields the decompressed records.
func (c *Compressed) records(compressed iter.Seq2[storage.Record, error]) iter.Seq2[storage.Record, error] {
	return func(yield func(storage.Record, error) bool) {
		for rec, err := range compressed {
			if err == nil {
				rec.Data, err = c.decompress(rec.OID, rec.TID, rec.Data)
			}
			if !yield(rec, err) || err != nil {
				return
			}
		}
	}
}

// History implements [storage.Historian]. The inner storage knows only the
// compressed sizes, so each revision is loaded.
func (c *Compressed) History(ctx context.Context, oid storage.OID, limit int) ([]storage.TxnInfo, error) {
	infos, err := c.Forwarder.History(ctx, oid, limit)
	if err != nil {
		return nil, err
	}
	for i := range infos {
		data, err := storage.LoadSerial(ctx, c, oid, infos[i].TID)
		if _, deleted := errors.AsType[*storage.NotFoundError](err); err != nil && !deleted {
			return nil, err
		}
		infos[i].Size = int64(len(data))
	}
	return infos, nil
}

// MendRecord implements [storage.Mender]. The other methods of that interface carry
// no stored records. A wrapper that changes blobs must also override StageBlob.
func (c *Compressed) MendRecord(ctx context.Context, oid storage.OID, tid storage.TID, damaged, good []byte) (kept string, err error) {
	if damaged, err = c.compress(damaged); err != nil {
		return "", err
	}
	if good, err = c.compress(good); err != nil {
		return "", err
	}
	return c.Forwarder.MendRecord(ctx, oid, tid, damaged, good)
}

// Begin implements [storage.Storage].
func (c *Compressed) Begin(ctx context.Context, meta storage.Meta) (storage.Txn, error) {
	inner, err := c.Inner.Begin(ctx, meta)
	if err != nil {
		return nil, err
	}
	return txn{storage.TxnForwarder{Inner: inner}, c}, nil
}

// txn compresses the records that are staged in a transaction.
type txn struct {
	storage.TxnForwarder
	c *Compressed
}

// Store implements [storage.Txn].
func (t txn) Store(ctx context.Context, oid storage.OID, serial storage.TID, data []byte) error {
	compressed, err := t.c.compress(data)
	if err != nil {
		return err
	}
	return t.Inner.Store(ctx, oid, serial, compressed)
}

// StoreBlob implements [storage.BlobTxn]. The blob itself is stored uncompressed.
func (t txn) StoreBlob(ctx context.Context, oid storage.OID, serial storage.TID, data []byte, blob io.Reader) error {
	compressed, err := t.c.compress(data)
	if err != nil {
		return err
	}
	return t.TxnForwarder.StoreBlob(ctx, oid, serial, compressed, blob)
}

// Restore implements [storage.Txn].
func (t txn) Restore(ctx context.Context, record storage.Record) (err error) {
	if record.Data, err = t.c.compress(record.Data); err != nil {
		return err
	}
	return t.Inner.Restore(ctx, record)
}
