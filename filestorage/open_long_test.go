//go:build long

package filestorage_test

import (
	"bytes"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
)

func TestABadIndexIsIgnored(t *testing.T) {
	t.Parallel()
	good := golden(t, "packed.fs.index")
	want := dumpFile(t, place(t, "packed.fs", ""))
	for i := range good {
		for _, flip := range []byte{1, 0x80, 0xff} {
			bad := bytes.Clone(good)
			bad[i] ^= flip
			path := place(t, "packed.fs", "")
			write(t, path+".index", bad)
			s, err := filestorage.Open(t.Context(), path, filestorage.Options{Durability: filestorage.NoSync})
			if err != nil {
				t.Fatalf("byte %d ^ %#x: %v", i, flip, err)
			}
			got, err := dump(t.Context(), s)
			if err != nil || got != want {
				t.Errorf("byte %d ^ %#x: the index was believed (%v)", i, flip, err)
			}
			if err := s.Close(); err != nil {
				t.Fatal(err)
			}
		}
		path := place(t, "packed.fs", "")
		write(t, path+".index", good[:i])
		if got := dumpFile(t, path); got != want {
			t.Errorf("an index of %d bytes was believed", i)
		}
	}
}
