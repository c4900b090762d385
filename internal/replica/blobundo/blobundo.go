// Package blobundo detects undos that would discard the contents of a blob.
//
// Like ZODB's FileStorage, a backend undoes a change if the object's current record has the same data.
// But all records of a blob are equal, so that would discard later changes to its contents. The mirror
// and the server refuse such an undo. The backends cannot, because they must agree with Python's and
// with those of earlier versions.
package blobundo

import (
	"bytes"
	"context"
	"errors"
	"io"

	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// Check returns a [*storage.UndoError] if undoing tids, in that order, reverts a change to a blob that
// has other contents by now. The caller has voted on s after last, and holds the commit lock.
func Check(ctx context.Context, s storage.Storage, last storage.TID, tids []storage.TID) error {
	if len(tids) == 0 || len(tids) == 1 && tids[0] == last { // nothing has changed since
		return nil
	}
	blobs, err := storage.Can[storage.BlobLoader](s)
	if err != nil { // it has no blobs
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
	for _, tid := range tids {
		if err := eachBlobRecord(ctx, s, tid, check); err != nil {
			return err
		}
	}
	return nil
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
		f, err := heal.OpenAsItIs(ctx, func(ctx context.Context) (io.ReadCloser, error) { return blobs.OpenBlob(ctx, oid, serial) })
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
