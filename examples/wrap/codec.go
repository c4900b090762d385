package wrap

import (
	"bytes"
	"compress/flate"
	"encoding/binary"
	"fmt"
	"io"

	"github.com/zeoraid/raidstorage/storage"
)

// A compressed record is its original length, as a varint, followed by a
// deflate stream. Compression is deterministic, so undo, which compares
// records, still works.

// maxRecord limits the memory that a corrupt length can allocate, in bytes.
const maxRecord = 1 << 28

// compress compresses data. Nil, which marks a deletion, stays nil. Empty data is
// passed on unchanged for the inner storage to reject.
func (c *Compressed) compress(data []byte) ([]byte, error) {
	if len(data) == 0 {
		return data, nil
	}
	if len(data) > maxRecord {
		return nil, &storage.InvalidError{Op: "store", Reason: fmt.Sprintf("record is too large (%d bytes)", len(data))}
	}
	var out bytes.Buffer
	out.Write(binary.AppendUvarint(nil, uint64(len(data))))
	c.mu.Lock()
	defer c.mu.Unlock()
	c.flate.Reset(&out)
	if _, err := c.flate.Write(data); err != nil {
		return nil, err
	}
	if err := c.flate.Close(); err != nil {
		return nil, err
	}
	return out.Bytes(), nil
}

// decompress reverses compress. It returns a *CorruptError for invalid input. That
// counts as a backend failure, so a mirror degrades the backend and reads from
// another.
func (c *Compressed) decompress(oid storage.OID, tid storage.TID, compressed []byte) ([]byte, error) {
	if len(compressed) == 0 {
		return compressed, nil
	}
	corrupt := func(reason string) error {
		return &storage.CorruptError{Storage: c.Name(), Offset: -1, OID: oid, TID: tid, Reason: reason}
	}
	length, n := binary.Uvarint(compressed)
	if n <= 0 || length == 0 || length > maxRecord {
		return nil, corrupt("invalid record length")
	}
	r := flate.NewReader(bytes.NewReader(compressed[n:]))
	var data bytes.Buffer // grows with the actual data, not with the declared length
	if m, err := io.Copy(&data, io.LimitReader(r, int64(length)+1)); err != nil {
		return nil, corrupt("cannot decompress record: " + err.Error())
	} else if m != int64(length) {
		return nil, corrupt("decompressed length does not match the header")
	}
	return data.Bytes(), nil
}
