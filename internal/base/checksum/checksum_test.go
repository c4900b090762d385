package checksum_test

import (
	"bytes"
	"testing"

	"github.com/zeoraid/raidstorage/internal/base/checksum"
)

// Any extension is returned unchanged, and the footer shares a sector with the data that follows
// it.
func TestExtensionsWithChecksumsRoundTrip(t *testing.T) {
	t.Parallel()
	given := [][]byte{nil, []byte("}."), []byte("}q\x00U\x01aK\x01s."), bytes.Repeat([]byte("x"), 700), {0, 0, 0}, {0x80}}
	for _, ext := range given {
		for at := int64(27); at < 27+1100; at++ {
			want := checksum.Footer{Pos: at - 23, DurableEnd: 1<<48 - 1 - at, Length: uint32(at) * 99, Packed: at%2 == 0, Copied: at%3 == 0}
			b := checksum.Extend(ext, at, want)
			if len(b) > len(ext)+checksum.MaxGrowth {
				t.Fatalf("%q at %d grows by %d bytes", ext, at, len(b)-len(ext))
			}
			want.Sum = uint32(at) * 77
			checksum.Set(b, want)
			if got, ok := checksum.Read(b); !ok || got != want {
				t.Fatalf("%q at %d: read %v, %v; want %v", ext, at, got, ok, want)
			}
			if got := checksum.Strip(b); !bytes.Equal(got, ext) || (got == nil) != (ext == nil) {
				t.Fatalf("%q at %d became %q", ext, at, got)
			}
			first, behind := at+int64(len(b)-checksum.Len), at+int64(len(b))+15
			if first/512 != behind/512 {
				t.Fatalf("%q at %d: the footer begins at %d, what follows it ends at %d", ext, at, first, behind)
			}
		}
	}
}

func TestStripKeepsExtensionsWithoutAChecksum(t *testing.T) {
	t.Parallel()
	extended := checksum.Extend([]byte("}q."), 100, checksum.Footer{})
	for _, ext := range [][]byte{nil, {}, []byte("."), []byte("}."), append(bytes.Clone(extended), '.'), extended[:len(extended)-1], extended[len(extended)-checksum.Len+1:]} {
		if got := checksum.Strip(ext); !bytes.Equal(got, ext) {
			t.Errorf("%q became %q", ext, got)
		}
	}
}
