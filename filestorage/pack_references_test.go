package filestorage_test

import (
	"encoding/binary"
	"errors"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// listRecord returns a record that is no pickle: a letter, followed by the oids that it references.
func listRecord(letter byte, refs ...storage.OID) string {
	record := []byte{letter}
	for _, oid := range refs {
		record = binary.BigEndian.AppendUint16(record, uint16(oid))
	}
	return string(record)
}

// listReferences reads a listRecord, and overwrites it, as decryption in place would.
func listReferences(record []byte) (refs []storage.OID, err error) {
	for rest := record[1:]; len(rest) > 0; rest = rest[2:] {
		refs = append(refs, storage.OID(binary.BigEndian.Uint16(rest)))
	}
	clear(record)
	return refs, nil
}

func openWithReferences(t *testing.T, find func([]byte) ([]storage.OID, error)) *filestorage.Storage {
	t.Helper()
	s, err := filestorage.Open(t.Context(), filepath.Join(t.TempDir(), "Data.fs"), filestorage.Options{References: find, Durability: filestorage.NoSync})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.Close() })
	return s
}

// wideTree returns enough records for several tracers. The root references the odd objects up to 2,000, and each
// of them the next even one. Object 1 has the letter x.
func wideTree() map[storage.OID]string {
	records := make(map[storage.OID]string)
	var children []storage.OID
	for oid := storage.OID(1); oid < 2000; oid += 2 {
		children = append(children, oid)
		records[oid], records[oid+1] = listRecord('a', oid+1), listRecord('a')
	}
	records[0], records[1] = listRecord('a', children...), listRecord('x', 2)
	return records
}

func wantRecordsIntact(t *testing.T, s storage.Storage, records map[storage.OID]string) {
	t.Helper()
	for oid, want := range records {
		if rev, err := storage.Load(t.Context(), s, oid); err != nil || string(rev.Data) != want {
			t.Fatalf("%s: object %v is %q, %v; want %q", s.Name(), oid, rev.Data, err, want)
		}
	}
}

func TestPackFollowsTheReferencesFunction(t *testing.T) {
	t.Parallel()
	memory := memstorage.New("mem")
	memory.References = listReferences
	for _, s := range []storage.Storage{openWithReferences(t, listReferences), memory} {
		live := wideTree()
		storagetest.Commit(t, s, live)
		tid := storagetest.Commit(t, s, map[storage.OID]string{3000: listRecord('a', 1)})
		if err := s.(storage.Packer).Pack(t.Context(), storage.PackOptions{Through: tid, GC: true}); err != nil {
			t.Fatal(err)
		}
		wantRecordsIntact(t, s, live)
		if _, err := storage.Load(t.Context(), s, 3000); !errors.As(err, new(*storage.NotFoundError)) {
			t.Errorf("%s: loading the garbage returns %v", s.Name(), err)
		}
	}
}

// Object 1 is the first record of its batch, so the function fails on a goroutine of the pack's own. The test
// is not parallel, because it needs several tracers on any machine.
func TestPackRemovesNothingIfTheReferencesFunctionFails(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(2))
	for cause, fail := range map[string]func() error{
		"wrong key":      func() error { return errors.New("wrong key") },
		"panic: no key":  func() error { panic("no key") },
		"did not return": func() error { runtime.Goexit(); return nil },
	} {
		s := openWithReferences(t, func(record []byte) ([]storage.OID, error) {
			if record[0] == 'x' {
				return nil, fail()
			}
			return listReferences(record)
		})
		live := wideTree()
		tid := storagetest.Commit(t, s, live)
		if err := s.Pack(t.Context(), storage.PackOptions{Through: tid, GC: true}); err == nil || !strings.Contains(err.Error(), cause) {
			t.Errorf("the pack returns %v, want an error with %q", err, cause)
		}
		wantRecordsIntact(t, s, live)
	}
}

func TestPackDoesNotTakeCiphertextForPickles(t *testing.T) {
	t.Parallel()
	for _, s := range []storage.Storage{openWithReferences(t, nil), memstorage.New("mem")} {
		live := map[storage.OID]string{0: "K\x9c.N.\xf3\x07\xb1\x5e", 1: "\xe2\x41\x90"} // the root begins with the pickles of 156 and None
		tid := storagetest.Commit(t, s, live)
		if err := s.(storage.Packer).Pack(t.Context(), storage.PackOptions{Through: tid, GC: true}); err == nil || !strings.Contains(err.Error(), "not a ZODB pickle") {
			t.Errorf("%s: the pack returns %v", s.Name(), err)
		}
		wantRecordsIntact(t, s, live)
	}
}
