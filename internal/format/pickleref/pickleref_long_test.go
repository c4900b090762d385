//go:build long

package pickleref

import (
	"bytes"
	"compress/zlib"
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
)

// FuzzReferences checks that any input yields references or an *Error, without a panic or an
// endless loop.
func FuzzReferences(f *testing.F) {
	for _, g := range readGolden(f) {
		seeded.Add(f, 100, g.record)
	}
	f.Fuzz(func(t *testing.T, record []byte) {
		oids, err := References(nil, record)
		var s Scanner
		for range 2 {
			again, againErr := s.References(nil, record)
			if !slices.Equal(again, oids) || fmt.Sprint(againErr) != fmt.Sprint(err) {
				t.Fatalf("a scanner finds %v, %v instead of %v, %v", again, againErr, oids, err)
			}
		}
		if _, ok := errors.AsType[*Error](err); err != nil && !ok {
			t.Fatalf("error of another type: %v", err)
		}
		if len(oids) > len(record) {
			t.Fatalf("%d references in %d bytes", len(oids), len(record))
		}
		module, name, err := Class(record)
		if IsBlob(record) && (err != nil || module != "ZODB.blob" || name != "Blob") {
			t.Fatalf("a blob of class %q %q, error %v", module, name, err)
		}
	})
}

// Clients may compress what they store.
func TestCompressedRecords(t *testing.T) {
	t.Parallel()
	for _, g := range readGolden(t) {
		var packed bytes.Buffer
		packed.WriteString(".z")
		w := zlib.NewWriter(&packed)
		if _, err := w.Write(g.record); err != nil {
			t.Fatal(err)
		}
		if err := w.Close(); err != nil {
			t.Fatal(err)
		}
		want, wantErr := References(nil, g.record)
		var scanner Scanner
		for range 2 {
			if oids, err := scanner.References(nil, packed.Bytes()); !slices.Equal(oids, want) || (err == nil) != (wantErr == nil) {
				t.Errorf("%s: got %v, %v, want %v, %v", g.name, oids, err, want, wantErr)
			}
		}
		if _, err := Check(packed.Bytes()[:packed.Len()/2]); err == nil {
			t.Errorf("%s: nothing is wrong with a part of it", g.name)
		}
		for bit := 0; bit < 8*packed.Len(); bit += 1 + packed.Len()/100 { // damage must not hide a reference from a pack
			damaged := bytes.Clone(packed.Bytes())
			damaged[bit/8] ^= 1 << (bit % 8)
			if oids, err := References(nil, damaged); err == nil && !slices.Equal(oids, want) {
				t.Errorf("%s: with bit %d changed it refers to %v, want %v", g.name, bit, oids, want)
			}
		}
	}
}
