package archive

import (
	"bytes"
	"errors"
	"io"
	"path/filepath"
	"reflect"
	"testing"

	"github.com/klauspost/compress/zstd"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/storage"
)

func TestBuilderReportsAFailedTemporaryFile(t *testing.T) {
	b, err := (&Archive{opts: Options{TempDir: filepath.Join(t.TempDir(), "missing")}}).newBuilder()
	if err != nil {
		t.Fatal(err)
	}
	defer b.close()
	b.compressed.size = spoolMemory - 16 // room for the frame header, but not for a block
	if err = b.addRecord(new(entry), storage.Record{Data: make([]byte, 1<<20)}); err == nil {
		err = b.finish()
	}
	if !errtype.Is[*readers.SpoolError](err) {
		t.Errorf("error = %v, want one about the temporary file", err)
	}
}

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

// A length in a damaged segment must not cause a large allocation.
func TestUngroupRejectsWrongLengths(t *testing.T) {
	for _, lengths := range [][]uint64{{1 << 40}, {1<<63 - 1}, {groupContinues, maxGroupBytes}, {groupContinues | 1<<40, 0}, {groupContinues}} {
		var stored []byte
		for _, length := range lengths {
			stored = recordHeader{length: length}.append(stored)
		}
		var out spool
		if err := ungroup(bytes.NewReader(stored), 1<<50, len(lengths), &out); err == nil {
			t.Errorf("lengths %x were accepted", lengths)
		}
	}
}

// FuzzSegment changes a segment after decompression, where no checksum protects the parser.
func FuzzSegment(f *testing.F) {
	b, err := new(Archive).newBuilder()
	if err != nil {
		f.Fatal(err)
	}
	defer b.close()
	for tid := range storage.TID(4) {
		e := newEntry(storage.Meta{TID: tid + 1, User: []byte("\xff"), Description: []byte("text")})
		e.Blobs = []blobRef{{Key: blobName{}.key(), Size: 1}}
		for oid := range storage.OID(9) {
			_ = b.addRecord(&e, storage.Record{OID: oid, Data: make([]byte, oid)})
		}
		_ = b.addEntry(&e)
	}
	if err := b.finish(); err != nil {
		f.Fatal(err)
	}
	decoder, _ := zstd.NewReader(b.reader(), zstd.WithDecoderConcurrency(1))
	defer decoder.Close()
	file, err := io.ReadAll(decoder)
	if err != nil {
		f.Fatal(err)
	}
	seeded.Add(f, 300, file)
	f.Fuzz(func(t *testing.T, file []byte) {
		var c contents
		defer c.close()
		if c.parse(bytes.NewReader(file), true) != nil {
			return
		}
		var offset int64
		for _, e := range c.entries {
			size := int64(0)
			for r := range c.recordsOf(&e, offset) {
				size += int64(len(r.Data))
			}
			if offset += e.Bytes; size > e.Bytes {
				t.Errorf("transaction %v yields %d bytes of %d", e.meta().TID, size, e.Bytes)
			}
		}
	})
}
