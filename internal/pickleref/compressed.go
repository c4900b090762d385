package pickleref

import (
	"bytes"
	"compress/zlib"
	"errors"
	"io"
)

// Python's package zc.zlibstorage has clients compress the records that become shorter by that, and mark
// them so. No pickle begins with its end.
const compressed = ".z"

// Plain returns a record as it was before a client compressed it. More than a record may have is refused: some bytes
// can stand for a thousand times as many.
func Plain(record []byte) ([]byte, error) { return plain(record, false) }

// plain is Plain, also of the beginning of a record if cut is true: what can be read of it. Where a whole one ends early
// it is damaged: its checksum, which would tell, was not reached.
func plain(record []byte, cut bool) ([]byte, error) {
	if !bytes.HasPrefix(record, []byte(compressed)) {
		return record, nil
	}
	in, err := zlib.NewReader(bytes.NewReader(record[len(compressed):]))
	if err != nil {
		return nil, &Error{Reason: "compressed record is damaged: " + err.Error()}
	}
	out, err := io.ReadAll(io.LimitReader(in, maxRecord+1))
	switch {
	case err != nil && !(cut && errors.Is(err, io.ErrUnexpectedEOF)):
		return nil, &Error{Reason: "compressed record is damaged: " + err.Error()}
	case len(out) > maxRecord:
		return nil, &Error{Reason: "compressed record is too long"}
	}
	return out, nil
}

// Encoded reports whether a client-side storage wrapper has transformed the record in a way that
// this package cannot reverse. Such wrappers prefix a dot and a letter, with which no pickle begins:
// ".e" is cipher.encryptingstorage, ".h" is ZODB's hexstorage. Compressed records (".z") are readable.
func Encoded(record []byte) bool {
	return len(record) >= 2 && record[0] == '.' && record[1] >= 'a' && record[1] < 'z'
}
