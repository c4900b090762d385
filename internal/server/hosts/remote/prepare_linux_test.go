package remote_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

func TestPrepareOverTwoHosts(t *testing.T) {
	t.Parallel()
	p := newPairIn(t, testutil.PreallocatingDir)
	m := p.lead("one", nil)
	prepare := func(oid raidstorage.OID, serial raidstorage.TID, extension string, want bool) raidstorage.Txn {
		t.Helper()
		txn, err := m.Begin(t.Context(), raidstorage.Meta{Extension: []byte(extension)})
		if err != nil || txn.Store(t.Context(), oid, serial, []byte("x")) != nil {
			t.Fatal(err)
		}
		if ok, err := txn.(storage.PrepareTxn).Prepare(t.Context()); ok != want || err != nil {
			t.Fatalf("Prepare: %v, %v; want %v", ok, err, want)
		}
		return txn
	}
	tid, err := mirrorfixture.Commit(m, 1, "x")
	if err != nil {
		t.Fatal(err)
	}
	prepare(1, tid-1, "", false)
	prepare(1, tid, "\x80\x03N.", false) // the other host accepts only a dict
	first, second := prepare(1, tid, "\x80\x03}.", true), prepare(2, 0, "", true)
	for _, txn := range []raidstorage.Txn{second, first} {
		if _, err = txn.Vote(t.Context()); err == nil {
			_, err = txn.Finish(t.Context())
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	if err := os.Remove(filepath.Join(p.dirs[1], "Data.fs")); err != nil {
		t.Fatal(err)
	}
	prepare(3, 0, "", false)
}
