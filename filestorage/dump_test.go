package filestorage_test

import (
	"bytes"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
)

// dump writes all transactions and revisions as testdata/fs.py does, with records
// of the same revisions in both.
func dump(ctx context.Context, s storage.Storage) (string, error) {
	var b strings.Builder
	var revisions []storage.Record
	for t, err := range s.Iterate(ctx, 0, storage.MaxTID) {
		if err != nil {
			return b.String(), err
		}
		fmt.Fprintf(&b, "T %v %c %s %s %s\n", t.TID, t.Status, orDash(t.User), orDash(t.Description), orDash(t.Extension))
		for r, err := range t.Records {
			if err != nil {
				return b.String(), err
			}
			from := "-"
			if r.DataTID != 0 {
				from = r.DataTID.String()
			}
			fmt.Fprintf(&b, "R %v %v %s %s\n", r.OID, r.TID, orDash(r.Data), from)
			revisions = append(revisions, storage.Record{OID: r.OID, TID: r.TID})
		}
	}
	for _, r := range revisions {
		for _, before := range []storage.TID{r.TID + 1, r.TID} {
			if err := dumpLoad(ctx, &b, s, r.OID, before); err != nil {
				return b.String(), err
			}
		}
	}
	return b.String(), nil
}

func dumpLoad(ctx context.Context, b *strings.Builder, s storage.Storage, oid storage.OID, before storage.TID) error {
	rev, err := s.LoadBefore(ctx, oid, before)
	notFound, missing := errors.AsType[*storage.NotFoundError](err)
	switch {
	case missing && notFound.Later:
		fmt.Fprintf(b, "L %v %v later\n", oid, before)
	case missing:
		fmt.Fprintf(b, "L %v %v missing\n", oid, before)
	case err != nil:
		return err
	default:
		fmt.Fprintf(b, "L %v %v %v %v %x\n", oid, before, rev.Serial, rev.Next, rev.Data)
	}
	return nil
}

func orDash(b []byte) string {
	if len(b) == 0 {
		return "-"
	}
	return hex.EncodeToString(b)
}

func mustDump(t testing.TB, s storage.Storage) string {
	t.Helper()
	d, err := dump(t.Context(), s)
	if err != nil {
		t.Fatal(err)
	}
	return d
}

// dumpFile dumps the storage at path without changing anything.
func dumpFile(t testing.TB, path string) string {
	t.Helper()
	return mustDump(t, openFor(t, path, filestorage.Options{ReadOnly: true}))
}

// begin begins a transaction that is aborted when the test ends.
func begin(t testing.TB, s storage.Storage, meta storage.Meta) storage.Txn {
	t.Helper()
	txn, err := s.Begin(t.Context(), meta)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = txn.Abort(context.Background()) })
	return txn
}

// commit commits what stage stages.
func commit(t testing.TB, s storage.Storage, meta storage.Meta, stage func(txn storage.Txn) error) storage.TID {
	t.Helper()
	txn := begin(t, s, meta)
	if err := stage(txn); err != nil {
		t.Fatal(err)
	}
	return finish(t, txn)
}

// put stores data as the new revision of oid.
func put(t testing.TB, s storage.Storage, oid storage.OID, data string) storage.TID {
	t.Helper()
	return commit(t, s, storage.Meta{}, func(txn storage.Txn) error {
		return txn.Store(t.Context(), oid, serialOf(t, s, oid), []byte(data))
	})
}

func serialOf(t testing.TB, s storage.Storage, oid storage.OID) storage.TID {
	t.Helper()
	rev, err := s.LoadBefore(t.Context(), oid, storage.MaxTID)
	if _, missing := errors.AsType[*storage.NotFoundError](err); err != nil && !missing {
		t.Fatal(err)
	}
	return rev.Serial
}

func undoTxn(t testing.TB, s storage.Storage, tid storage.TID) storage.TID {
	t.Helper()
	return commit(t, s, storage.Meta{}, func(txn storage.Txn) error {
		return storage.Undo(t.Context(), txn, tid)
	})
}

// Class names are chosen by clients, and therefore untrusted.
func TestAClassNameForgesNoLine(t *testing.T) {
	t.Parallel()
	s := temp(t)
	module := "a\x1b[2J\u0085"
	put(t, s, 1, "\x80\x02X"+string(rune(len(module)))+"\x00\x00\x00"+module+"X\x08\x00\x00\x00b\n! dama\x93.N.")
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	for _, json := range []bool{false, true} {
		var out bytes.Buffer
		if _, err := filestorage.Dump(t.Context(), s.Name(), &out, filestorage.InspectOptions{JSON: json}); err != nil {
			t.Fatal(err)
		}
		if !strings.Contains(out.String(), "dama") || strings.ContainsAny(out.String(), "\x1b\u0085") || strings.Contains(out.String(), "\n!") {
			t.Errorf("json=%v: %q", json, out.String())
		}
	}
}
