package filestorage_test

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// estimated is the interface that these tests need.
type estimated interface {
	storage.Storage
	storage.PackEstimator
	storage.GarbageFinder
	storage.Sizer
}

// measured is what a storage holds, for comparing before and after a pack.
type measured struct {
	objects, records, size int64
	early                  map[storage.OID]bool // objects that have data at or before the pack time
}

func measure(t *testing.T, s estimated, through storage.TID) measured {
	t.Helper()
	m := measured{early: map[storage.OID]bool{}}
	for txn, err := range s.Iterate(t.Context(), 0, storage.MaxTID) {
		if err != nil {
			t.Fatal(err)
		}
		for rec, err := range txn.Records {
			if err != nil {
				t.Fatal(err)
			}
			m.records++
			if rec.TID <= through {
				m.early[rec.OID] = rec.Data != nil
			}
		}
	}
	var err error
	if m.objects, m.size, err = s.Size(t.Context()); err != nil {
		t.Fatal(err)
	}
	if f, ok := s.(*filestorage.Storage); ok {
		info, err := os.Stat(f.Name())
		if err != nil {
			t.Fatal(err)
		}
		m.size = info.Size()
	}
	return m
}

// The estimate reports the classes of ZODB records, and does not trust other data.
func TestEstimateReportsClasses(t *testing.T) {
	t.Parallel()
	const blob = "\x80\x03cZODB.blob\nBlob\n.\x80\x03N."
	for _, s := range []estimated{memstorage.New("memory"), temp(t)} {
		put := func(oid storage.OID, data string) storage.TID {
			return commit(t, s, storage.Meta{}, func(txn storage.Txn) error {
				return txn.Store(t.Context(), oid, serialOf(t, s, oid), []byte(data))
			})
		}
		put(0, storagetest.Pickled("the root as it was"))
		put(0, storagetest.Pickled("root"))
		put(1, blob)
		put(2, blob)
		put(3, "\x80\x03cm\n\x1b[2J\n.N.")                 // would clear a terminal
		put(4, "\x80\x03X\xff\xff\xff\xff no such length") // truncated
		put(5, "no pickle")
		put(6, "\x80\x03c"+strings.Repeat("long", 1<<20)+"\nName\n.N.") // too long for a class name
		removed := put(7, storagetest.Pickled("removed"))
		commit(t, s, storage.Meta{}, func(txn storage.Txn) error { return txn.Delete(t.Context(), 7, removed) })
		through := put(8, storagetest.Pickled("garbage, but kept as the last one"))
		e, err := s.EstimatePack(t.Context(), storage.PackOptions{Through: through, Decided: true, Garbage: []storage.OID{1, 2, 3, 4, 5, 6}})
		if err != nil {
			t.Fatal(err)
		}
		for i := range e.Classes {
			e.Classes[i].Bytes = min(e.Classes[i].Bytes, 1000)
		}
		mapping := int64(len(storagetest.Pickled("the root as it was")) + len(storagetest.Pickled("removed")))
		want := []storage.PackClass{
			{Class: storage.PackClassUnknown, Objects: 4, Bytes: 1000},
			{Class: "persistent.mapping.PersistentMapping", Revisions: 2, Bytes: mapping},
			{Class: "ZODB.blob.Blob", Objects: 2, Bytes: int64(2 * len(blob))},
			{Class: storage.PackClassDeletion, Revisions: 1},
		}
		if diff := cmp.Diff(want, e.Classes); diff != "" {
			t.Errorf("%T (-want +got):\n%s", s, diff)
		}
		if e.Objects != 6 || e.Revisions != 3 {
			t.Errorf("%T: %+v", s, e)
		}
	}
}

func TestEstimateOfAFileOfPython(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "Data.fs")
	b, err := os.ReadFile("testdata/tree.fs")
	if err == nil {
		err = os.WriteFile(path, b, 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	s := openFor(t, path, filestorage.Options{})
	last, err := s.LastTID(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	opts := storage.PackOptions{Through: last, Decided: true}
	for rec, err := range s.CurrentRecords(t.Context(), 1) {
		if err != nil {
			t.Fatal(err)
		}
		opts.Garbage = append(opts.Garbage, rec.OID)
	}
	e, err := s.EstimatePack(t.Context(), opts)
	if err != nil || e.Objects+e.Revisions == 0 {
		t.Fatalf("%+v, %v", e, err)
	}
	before := measure(t, s, last)
	if err := s.Pack(t.Context(), opts); err != nil {
		t.Fatal(err)
	}
	if after := measure(t, s, last); e.Objects+e.Revisions != before.records-after.records || e.Bytes != before.size-after.size {
		t.Errorf("%+v, but %d records and %d bytes have gone", e, before.records-after.records, before.size-after.size)
	}
	if !slices.ContainsFunc(e.Classes, func(c storage.PackClass) bool { return strings.HasPrefix(c.Class, "persistent.") }) {
		t.Errorf("the classes are %+v", e.Classes)
	}
}
