package storagetest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/storage"
)

// LogTransaction is a transaction in a snapshot taken by [Log]. All fields are
// plain values, so logs can be compared with cmp.Diff or reflect.DeepEqual.
type LogTransaction struct {
	TID         storage.TID
	Status      string // " " or "p"
	User        string
	Description string
	Extension   string
	Records     []LogRecord // in log order
}

// LogRecord is a record in a snapshot taken by [Log].
type LogRecord struct {
	OID     storage.OID
	TID     storage.TID
	Data    string
	Deleted bool // Data was nil: a deletion or an undone creation
	DataTID storage.TID
	HasBlob bool
	Blob    string
}

// String formats the record as one line.
func (r LogRecord) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%v %q", r.OID, r.Data)
	if r.Deleted {
		b.WriteString(" deleted")
	}
	if r.DataTID != 0 {
		fmt.Fprintf(&b, " of %v", r.DataTID)
	}
	if r.HasBlob {
		fmt.Fprintf(&b, " blob %q", r.Blob)
	}
	return b.String()
}

// Log returns the entire log of s. It loads all data and blobs into memory, so
// it suits only small test storages. It returns any error from Iterate or from
// reading a blob.
func Log(ctx context.Context, s storage.Storage) ([]LogTransaction, error) {
	return LogRange(ctx, s, 0, storage.MaxTID)
}

// LogRange is like [Log] but returns only the transactions with from ≤ tid ≤
// through.
func LogRange(ctx context.Context, s storage.Storage, from, through storage.TID) ([]LogTransaction, error) {
	var log []LogTransaction
	for txn, err := range s.Iterate(ctx, from, through) {
		if err != nil {
			return nil, err
		}
		lt, err := logTransaction(ctx, txn)
		if err != nil {
			return nil, err
		}
		log = append(log, lt)
	}
	return log, nil
}

func logTransaction(ctx context.Context, txn *storage.Transaction) (LogTransaction, error) {
	status := txn.Status
	if status == 0 { // 0 means the default status
		status = storage.StatusNormal
	}
	lt := LogTransaction{
		TID: txn.TID, Status: string(rune(status)), User: string(txn.User),
		Description: string(txn.Description), Extension: string(txn.Extension),
	}
	for rec, err := range txn.Records {
		if err != nil {
			return lt, err
		}
		lr := LogRecord{OID: rec.OID, TID: rec.TID, Data: string(rec.Data), Deleted: rec.Data == nil, DataTID: rec.DataTID}
		if rec.OpenBlob != nil {
			blob, err := readBlob(rec.OpenBlob(ctx))
			if err != nil {
				return lt, fmt.Errorf("blob of %v: %w", rec.OID, err)
			}
			lr.HasBlob, lr.Blob = true, string(blob)
		}
		lt.Records = append(lt.Records, lr)
	}
	return lt, nil
}

// readBlob reads and closes what an OpenBlob function returned.
func readBlob(r io.ReadCloser, err error) ([]byte, error) {
	if err != nil {
		return nil, err
	}
	data, err := io.ReadAll(r)
	return data, errors.Join(err, r.Close())
}

// Dump returns the entire log of s as text, with one line per transaction and
// per record, for failure messages and golden files.
func Dump(s storage.Storage) (string, error) {
	log, err := Log(context.Background(), s)
	if err != nil {
		return "", err
	}
	var b strings.Builder
	for _, txn := range log {
		fmt.Fprintf(&b, "%v %q user %q description %q extension %q\n",
			txn.TID, txn.Status, txn.User, txn.Description, txn.Extension)
		for _, rec := range txn.Records {
			fmt.Fprintf(&b, "  %v\n", rec)
		}
	}
	return b.String(), nil
}

// Commit stores the objects over their current revisions in one transaction and
// returns its tid. It fails the test on any error, including a conflict with
// another writer, and must be called from the test's goroutine.
func Commit(t testing.TB, s storage.Storage, objects map[storage.OID]string) storage.TID {
	t.Helper()
	return Transact(t, s, storage.Meta{}, func(txn storage.Txn) error {
		return stage(t.Context(), s, txn, objects)
	})
}

// Transact commits one transaction with the given metadata and the changes that
// fill stages, and returns its tid. It fails the test on any error and must be
// called from the test's goroutine.
func Transact(t testing.TB, s storage.Storage, meta storage.Meta, fill func(storage.Txn) error) storage.TID {
	t.Helper()
	tid, err := transact(t.Context(), s, meta, fill)
	if err != nil {
		t.Fatalf("commit to %s: %v", s.Name(), err)
	}
	return tid
}

// transact commits what fill stages. It may be called from any goroutine.
func transact(ctx context.Context, s storage.Storage, meta storage.Meta, fill func(storage.Txn) error) (storage.TID, error) {
	txn, err := s.Begin(ctx, meta)
	if err != nil {
		return 0, fmt.Errorf("begin: %w", err)
	}
	defer func() { _ = txn.Abort(context.WithoutCancel(ctx)) }() // no effect after Finish
	if err := fill(txn); err != nil {
		return 0, fmt.Errorf("stage: %w", err)
	}
	if _, err := txn.Vote(ctx); err != nil {
		return 0, fmt.Errorf("vote: %w", err)
	}
	tid, err := txn.Finish(ctx)
	if err != nil {
		return 0, fmt.Errorf("finish: %w", err)
	}
	return tid, nil
}

// stage stores objects over their current revisions, in oid order.
func stage(ctx context.Context, s storage.Storage, txn storage.Txn, objects map[storage.OID]string) error {
	for _, oid := range slices.Sorted(maps.Keys(objects)) {
		rev, err := s.LoadBefore(ctx, oid, storage.MaxTID)
		if _, unknown := errors.AsType[*storage.NotFoundError](err); err != nil && !unknown {
			return err
		}
		if err := txn.Store(ctx, oid, rev.Serial, []byte(objects[oid])); err != nil {
			return err
		}
	}
	return nil
}
