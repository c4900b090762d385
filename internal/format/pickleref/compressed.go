package pickleref

import (
	"bytes"
	"compress/zlib"
	"errors"
	"io"
)

// compressed is the prefix of a record that Python's zc.zlibstorage has compressed. No pickle
// starts with a dot, which is the STOP opcode.
const compressed = ".z"

// Plain decompresses a record if a client has compressed it. It rejects a result above the maximum
// record size, because zlib can expand its input a thousandfold.
func Plain(record []byte) ([]byte, error) { return plain(record, false) }

// plain is like Plain. If cut is set, record may be a prefix, and plain returns what can be
// decompressed. Otherwise a truncated stream is an error, because its checksum was not verified.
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

// MaxEncodedBlob exceeds the length of a blob's record after any usual wrapper has transformed it.
// The pickles take about 30 bytes, to which encryption adds a nonce, padding and a tag.
//
// The loss of such a record's blob is noticed only if the record is no longer than this, and if the
// object's blob directory remains or another backend has the blob. Only a verification always asks all
// remote backends. An empty directory that an aborted upload has left therefore looks like a lost blob
// once its oid is reused, until someone removes it.
const MaxEncodedBlob = 256

// MayBeEncodedBlob reports whether record is [Encoded], and short enough to be that of a blob. The guess is not made
// for a record with the [CodecMark], because a mirror sees its original.
func MayBeEncodedBlob(record []byte) bool {
	return Encoded(record) && len(record) <= MaxEncodedBlob && !HasCodecMark(record)
}

// Opaque reports whether record does not show if it belongs to a blob, so that a negative result of
// [IsBlob] means nothing. That applies to any data that does not start with a pickle, whether or not
// a wrapper has marked it as [Encoded].
func Opaque(record []byte) bool {
	switch {
	case len(record) == 0:
		return false
	case len(record) > 2 && record[0] == 0x80 && record[1] >= 2 && record[1] <= 5 && bytes.IndexByte([]byte("c(\x95"), record[2]) >= 0:
		return false // PROTO, then GLOBAL, MARK or FRAME: nearly all records
	case bytes.HasPrefix(record, []byte(compressed)):
		if len(record) > MaxEncodedBlob {
			return false
		}
		inner, err := Plain(record)
		return err != nil || IsBlob(inner) || bytes.HasPrefix(inner, []byte(compressed)) || Opaque(inner)
	}
	var m machine
	if m.init(record) != nil {
		return true
	}
	v, err := m.run()
	return err != nil || v.kind != kindGlobal && v.kind != kindTuple
}
