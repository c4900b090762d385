//go:build long

package archive

import (
	"bytes"
	"errors"
	"reflect"
	"testing"

	"github.com/zeoraid/raidstorage/storage"
)

// Records return in log order, whether the segment has one group or several, and whether or not it
// fits in memory.
func TestSegmentKeepsTheOrderOfRecords(t *testing.T) {
	for name, sizes := range map[string][]int{
		"one group":      {5, 0, 300, 1, 70_000, 0, 9},
		"several groups": {7, maxGroupBytes / 2, 0, maxGroupBytes / 2, 11},
		"temporary file": {3, 0, 8, maxGroupBytes + 1, 5, maxGroupBytes - recordHeaderLen, 0, 2},
	} {
		t.Run(name, func(t *testing.T) {
			a := &Archive{opts: Options{TempDir: t.TempDir()}}
			b, err := a.newBuilder()
			if err != nil {
				t.Fatal(err)
			}
			defer b.close()
			e := newEntry(storage.Meta{TID: 9})
			var want []storage.Record
			for i, size := range sizes {
				r := storage.Record{OID: storage.OID(2-i%3) << 62, TID: 9, DataTID: storage.TID(i)}
				if size > 0 {
					r.Data = bytes.Repeat([]byte{byte('a' + i)}, size)
				}
				want, err = append(want, r), errors.Join(err, b.addRecord(&e, r))
			}
			var c contents
			defer c.close()
			if err := errors.Join(err, b.addEntry(&e), b.finish(), a.decode(b.reader(), &c, true)); err != nil {
				t.Fatal(err)
			}
			i := 0
			for got, err := range c.recordsOf(&c.entries[0], 0) {
				if err != nil || !reflect.DeepEqual(got, want[i]) {
					t.Fatalf("record %d is %v with %.10q (%v), want %v with %.10q", i, got.OID, got.Data, err, want[i].OID, want[i].Data)
				}
				i++
			}
			if i != len(want) {
				t.Errorf("got %d records, want %d", i, len(want))
			}
		})
	}
}
