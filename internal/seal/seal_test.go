package seal_test

import (
	"bytes"
	"testing"

	"github.com/zeoraid/raidstorage/internal/seal"
)

// Any extension is returned unchanged, and the footer shares a sector with the data that follows
// it.
func TestExtensionsWithChecksumsRoundTrip(t *testing.T) {
	t.Parallel()
	given := [][]byte{nil, []byte("}."), []byte("}q\x00U\x01aK\x01s."), bytes.Repeat([]byte("x"), 700), {0, 0, 0}, {0x80}}
	for _, ext := range given {
		for at := int64(27); at < 27+1100; at++ {
			want := seal.Seal{Pos: at - 23, DurableEnd: 1<<48 - 1 - at, Length: uint32(at) * 99, Packed: at%2 == 0, Copied: at%3 == 0}
			b := seal.Extend(ext, at, want)
			if len(b) > len(ext)+seal.MaxGrowth {
				t.Fatalf("%q at %d grows by %d bytes", ext, at, len(b)-len(ext))
			}
			want.Sum = uint32(at) * 77
			seal.Set(b, want)
			if got, ok := seal.Read(b); !ok || got != want {
				t.Fatalf("%q at %d: read %v, %v; want %v", ext, at, got, ok, want)
			}
			if got := seal.Strip(b); !bytes.Equal(got, ext) || (got == nil) != (ext == nil) {
				t.Fatalf("%q at %d became %q", ext, at, got)
			}
			first, behind := at+int64(len(b)-seal.Len), at+int64(len(b))+15
			if first/512 != behind/512 {
				t.Fatalf("%q at %d: the seal begins at %d, what follows it ends at %d", ext, at, first, behind)
			}
		}
	}
}

func TestStripKeepsExtensionsWithoutAChecksum(t *testing.T) {
	t.Parallel()
	sealed := seal.Extend([]byte("}q."), 100, seal.Seal{})
	for _, ext := range [][]byte{nil, {}, []byte("."), []byte("}."), append(bytes.Clone(sealed), '.'), sealed[:len(sealed)-1], sealed[len(sealed)-seal.Len+1:]} {
		if got := seal.Strip(ext); !bytes.Equal(got, ext) {
			t.Errorf("%q became %q", ext, got)
		}
	}
}
