package wrap

import (
	"bytes"
	"compress/flate"
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
)

// A compressed record is the marker and its original length, as a varint,
// followed by a deflate stream.
//
// A replacement for this transformation must be deterministic too, because the
// inner storage compares stored records during an undo or a resync. It must
// also detect invalid input, such as a record encrypted with another key.
//
// Package flate is deterministic only within one release of Go. If its output
// changes, old records stay readable, but an undo can be refused until the
// backend has been replaced with a new one.

// marker begins every record. No pickle begins with it, so an inner storage that
// was not given [References] refuses to collect garbage.
const marker = 0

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
	out.Write(binary.AppendUvarint([]byte{marker}, uint64(len(data))))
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
	data, err := decode(compressed)
	if err != nil {
		return nil, &storage.CorruptError{Storage: c.Name(), Offset: -1, OID: oid, TID: tid, Reason: err.Error()}
	}
	return data, nil
}

// References returns the oids that a compressed ZODB record references. The inner
// storage needs it to collect garbage: set it as References in
// filestorage.Options or memstorage.Storage.
func References(compressed []byte) ([]storage.OID, error) {
	data, err := decode(compressed)
	if err != nil {
		return nil, err
	}
	var pickles memstorage.Storage // its default parser reads ZODB pickles
	return pickles.RefersTo(data)
}

// decode returns the original data of a compressed record.
func decode(compressed []byte) ([]byte, error) {
	compressed = bytes.TrimPrefix(compressed, []byte{marker}) // earlier versions wrote none
	length, n := binary.Uvarint(compressed)
	if n <= 0 || length == 0 || length > maxRecord {
		return nil, errors.New("invalid record length")
	}
	r := flate.NewReader(bytes.NewReader(compressed[n:]))
	var data bytes.Buffer // grows with the actual data, not with the declared length
	if m, err := io.Copy(&data, io.LimitReader(r, int64(length)+1)); err != nil {
		return nil, fmt.Errorf("cannot decompress record: %w", err)
	} else if m != int64(length) {
		return nil, errors.New("decompressed length does not match the header")
	}
	return data.Bytes(), nil
}
