package filestorage_test

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
)

// Another program truncates the open file. Only the loads of the lost records fail.
func TestExternalTruncationFailsOnlyLoadsOfLostRecords(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "Data.fs")
	s, err := filestorage.Open(t.Context(), path, filestorage.Options{Durability: filestorage.NoSync})
	if err != nil {
		t.Fatal(err)
	}
	const objects, size = 1000, 777
	fill(t, s, objects, 10, size)
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	content := read(t, path)
	for _, cut := range []int{len(content) / 2, len(content)/2&^0xfff + 1, len(content)/2&^0xfff + 0xfff, 5000, 4} {
		write(t, path, content)
		s := openFor(t, path, filestorage.Options{ReadOnly: true})
		want := bytes.Repeat([]byte{'x'}, size)
		check := func() (wrong int) {
			for oid := storage.OID(1); oid <= objects; oid++ {
				rev, err := s.LoadBefore(t.Context(), oid, storage.MaxTID)
				switch {
				case err != nil && storage.Classify(err) == storage.ClassFailure:
					wrong++
				case err != nil:
					t.Fatalf("cut at %d: object %v: %v", cut, oid, err)
				case !bytes.Equal(rev.Data, want):
					t.Fatalf("cut at %d: object %v is %q", cut, oid, rev.Data)
				}
			}
			return wrong
		}
		if wrong := check(); wrong > 0 {
			t.Errorf("%d objects cannot be read", wrong)
		}
		if err := os.Truncate(path, int64(cut)); err != nil {
			t.Fatal(err)
		}
		// A record of this size takes 819 bytes, a transaction 31 more.
		if wrong := check(); wrong < (len(content)-cut)/(size+42+4) || wrong > (len(content)-cut)/(size+42)+1 {
			t.Errorf("cut at %d of %d: %d objects cannot be read", cut, len(content), wrong)
		}
	}
}

// Data that ends with zero bytes is not a pickle, but must still be read correctly.
func TestDataMayEndWithZero(t *testing.T) {
	t.Parallel()
	s := temp(t)
	for i, data := range []string{"\x00", "a\x00", string(make([]byte, 5000)), string(make([]byte, 100))} {
		put(t, s, storage.OID(i), data)
		if got := current(t, s, storage.OID(i)); got != data {
			t.Errorf("%q is read as %q", data, got)
		}
	}
}
