package mirrorfixture

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// Commit stores data in one object. It returns the result of Finish, or an earlier error.
func Commit(m raidstorage.Storage, oid raidstorage.OID, data string) (raidstorage.TID, error) {
	ctx := context.Background()
	serial := raidstorage.TID(0)
	if rev, err := m.LoadBefore(ctx, oid, raidstorage.MaxTID); err == nil {
		serial = rev.Serial
	}
	txn, err := m.Begin(ctx, raidstorage.Meta{Description: []byte(data)})
	if err != nil {
		return 0, err
	}
	if err := txn.Store(ctx, oid, serial, []byte(data)); err != nil {
		return 0, err
	}
	if _, err := txn.Vote(ctx); err != nil {
		return 0, err
	}
	return txn.Finish(ctx)
}

// MustCommit is like [Commit], but fails the test on an error.
func (w *World) MustCommit(m raidstorage.Storage, oid raidstorage.OID, data string) raidstorage.TID {
	w.T.Helper()
	tid, err := Commit(m, oid, data)
	if err != nil {
		w.T.Fatalf("commit of %q: %v", data, err)
	}
	return tid
}

// WantUnknown commits and checks that the outcome is unknown.
func (w *World) WantUnknown(m raidstorage.Storage, oid raidstorage.OID, data string) raidstorage.TID {
	w.T.Helper()
	_, err := Commit(m, oid, data)
	unknown, ok := errors.AsType[*raidstorage.OutcomeUnknownError](err)
	if !ok {
		w.T.Fatalf("commit of %q: got error %v, want *OutcomeUnknownError", data, err)
	}
	return unknown.TID
}

// Fill commits transactions that include metadata, undos, deletions and blobs.
func (w *World) Fill(m *raidstorage.Mirror, n int) {
	w.T.Helper()
	for i := range n {
		oid := raidstorage.OID(i%7 + 1)
		switch {
		case i%10 == 9:
			last, _ := m.LastTID(w.T.Context())
			storagetest.Transact(w.T, m, raidstorage.Meta{User: []byte("undoer")}, func(txn raidstorage.Txn) error {
				return raidstorage.Undo(w.T.Context(), txn, last)
			})
		case i%10 == 5:
			rev, err := m.LoadBefore(w.T.Context(), oid, raidstorage.MaxTID)
			if err != nil {
				rev.Serial = 0
			}
			storagetest.Transact(w.T, m, raidstorage.Meta{Extension: []byte("}q\x00.")}, func(txn raidstorage.Txn) error {
				return raidstorage.StoreBlob(w.T.Context(), txn, oid+100, w.Serial(m, oid+100), []byte("blob record"), strings.NewReader(fmt.Sprint("blob ", i)))
			})
		default:
			w.MustCommit(m, oid, fmt.Sprint("data ", i))
		}
	}
}

// Serial returns the tid of an object's current revision, or 0 if there is none.
func (w *World) Serial(m raidstorage.Storage, oid raidstorage.OID) raidstorage.TID {
	rev, err := m.LoadBefore(w.T.Context(), oid, raidstorage.MaxTID)
	if err != nil {
		return 0
	}
	return rev.Serial
}

// ReadBlob reads what OpenBlob has returned.
func ReadBlob(blob io.ReadCloser, err error) (string, error) {
	if err != nil {
		return "", err
	}
	data, err := io.ReadAll(blob)
	return string(data), errors.Join(err, blob.Close())
}
