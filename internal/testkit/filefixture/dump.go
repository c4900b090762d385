package filefixture

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
)

// Dump writes all transactions and revisions as filestorage/testdata/fs.py does, with records
// of the same revisions in both.
func Dump(ctx context.Context, s storage.Storage) (string, error) {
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

// MustDump is like Dump, but ends the test on an error.
func MustDump(t testing.TB, s storage.Storage) string {
	t.Helper()
	d, err := Dump(t.Context(), s)
	if err != nil {
		t.Fatal(err)
	}
	return d
}

// DumpFile dumps the storage at path without changing anything.
func DumpFile(t testing.TB, path string) string {
	t.Helper()
	return MustDump(t, Open(t, path, filestorage.Options{ReadOnly: true}))
}
