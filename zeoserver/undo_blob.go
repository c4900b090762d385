package zeoserver

import (
	"bytes"
	"context"
	"errors"
	"io"

	"github.com/zeoraid/raidstorage/storage"
)

// Like ZODB's FileStorage, a storage undoes a change if the object's current record has the same data.
// But all records of a blob are equal, so that would discard later changes to its contents. The
// server refuses such an undo. The storages cannot, because the backends of a mirror must agree with
// Python's and with those of earlier versions.

// checkUndoneBlobs returns a [*storage.UndoError] if t undoes a change to a blob that has other
// contents by now. The caller holds the commit lock.
func (t *txn) checkUndoneBlobs(ctx context.Context) error {
	s := t.c.store.storage
	blobs, err := storage.Can[storage.BlobLoader](s)
	if err != nil || len(t.vote.Changed) == 0 || t.meta.TID != 0 { // no blobs, no undo, or a mirror's backend
		return nil
	}
	if _, err := s.LastTID(ctx); err != nil { // waits for the finishes before the vote
		return err
	}
	undone := make(map[storage.OID]storage.TID) // the latest undo of each blob so far
	check := func(r storage.Record) error {
		before, again := undone[r.OID]
		if before == r.TID { // a transaction can have two records of an object
			return nil
		}
		if !again {
			before = storage.MaxTID
		}
		undone[r.OID] = r.TID
		current, err := s.LoadBefore(ctx, r.OID, before)
		same := err == nil && current.Serial == r.TID
		if err == nil && !same {
			same, err = sameBlob(ctx, blobs, r.OID, r.TID, current.Serial)
		}
		if _, missing := errors.AsType[*storage.NotFoundError](err); missing || err == nil && !same {
			return &storage.UndoError{TID: r.TID, OID: r.OID, Reason: "a later transaction changed the blob"}
		}
		return err
	}
	return t.log.each(func(_ int, o *op) error {
		if o.kind != opUndo {
			return nil
		}
		return eachBlobRecord(ctx, s, o.prev, check)
	})
}

func eachBlobRecord(ctx context.Context, s storage.Storage, tid storage.TID, f func(storage.Record) error) error {
	for txn, err := range s.Iterate(ctx, tid, tid) {
		if err != nil {
			return err
		}
		for r, err := range txn.Records {
			if err == nil && r.OpenBlob != nil {
				err = f(r)
			}
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// sameBlob reports whether two revisions of a blob have the same contents. It stops at the first
// difference.
func sameBlob(ctx context.Context, blobs storage.BlobLoader, oid storage.OID, a, b storage.TID) (bool, error) {
	const chunk = 64 << 10
	var files [2]io.Reader
	for i, serial := range [2]storage.TID{a, b} {
		f, err := blobs.OpenBlob(ctx, oid, serial)
		if err != nil {
			return false, err
		}
		defer f.Close()
		files[i] = f
	}
	var parts [2]bytes.Buffer
	for ctx.Err() == nil {
		for i, f := range files {
			parts[i].Reset()
			if _, err := parts[i].ReadFrom(io.LimitReader(f, chunk)); err != nil {
				return false, err
			}
		}
		if same := bytes.Equal(parts[0].Bytes(), parts[1].Bytes()); !same || parts[0].Len() < chunk {
			return same, nil
		}
	}
	return false, ctx.Err()
}
