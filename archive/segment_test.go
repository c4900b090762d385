package archive

import (
	"bytes"
	"io"
	"path/filepath"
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
