package remote_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
)

// A remote replica records the database's Python version from its first transaction. Otherwise its
// host would admit the wrong clients when it leads. It also reports the version to the leader,
// whose own replica may be lost.
func TestRemoteReplicaKeepsThePythonVersion(t *testing.T) {
	t.Parallel()
	for _, python2 := range []bool{true, false} {
		dir := t.TempDir()
		l := newExporter(t, inFile(dir, filestorage.Options{}))
		address := serve(t, nil, map[string]*remote.Exporter{"main/a": l})
		s := dial(t, dialOptions(t, address, 1))
		begin := func(meta raidstorage.Meta) raidstorage.Txn {
			t.Helper()
			txn, err := s.Begin(t.Context(), meta)
			if err != nil {
				t.Fatal(err)
			}
			return txn
		}
		if err := begin(raidstorage.Meta{TID: 1 << 32, Python2: !python2}).Abort(t.Context()); err != nil { // a client that aborts
			t.Fatal(err)
		}
		for tid := raidstorage.TID(2 << 32); tid < 4<<32; tid += 1 << 32 {
			txn := begin(raidstorage.Meta{TID: tid, Python2: python2})
			if err := txn.Restore(t.Context(), raidstorage.Record{OID: 1, TID: tid, Data: []byte("x")}); err != nil {
				t.Fatal(err)
			}
			if _, err := txn.Vote(t.Context()); err != nil {
				t.Fatal(err)
			}
			if _, err := txn.Finish(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		check := func(s raidstorage.Storage) {
			t.Helper()
			if raidstorage.HoldsPython2(s) != python2 {
				t.Errorf("of Python 2: %v", !python2)
			}
			for txn, err := range s.Iterate(t.Context(), 0, raidstorage.MaxTID) {
				if err != nil || txn.Python2 != python2 {
					t.Errorf("transaction %v of Python 2: %v, %v", txn.TID, txn.Python2, err)
				}
			}
		}
		check(s)
		check(dial(t, dialOptions(t, address, 2)))
		file, err := os.ReadFile(filepath.Join(dir, "Data.fs"))
		if err != nil {
			t.Fatal(err)
		}
		if want := map[bool]string{true: "FS21", false: "FS30"}[python2]; string(file[:4]) != want {
			t.Errorf("the file begins with %q, want %q", file[:4], want)
		}
	}
}
