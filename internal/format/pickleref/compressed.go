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

func isCompressed(record []byte) bool { return bytes.HasPrefix(record, []byte(compressed)) }

// Plain decompresses a record if a client has compressed it. It rejects a result above the maximum
// record size. zlib can expand its input a thousandfold, so callers that need less use [Prefix], or
// pass the record to a [Scanner] as it is.
func Plain(record []byte) ([]byte, error) {
	out, err := Prefix(record, maxRecord+1)
	if isCompressed(record) && len(out) > maxRecord {
		return nil, tooLong()
	}
	return out, err
}

// Prefix is like [Plain], but stops decompressing after limit bytes. Only a shorter result has passed zlib's checksum.
// A record that is not compressed is returned whole.
func Prefix(record []byte, limit int) ([]byte, error) {
	return new(inflater).prefix(record, limit, false)
}

// inflater decompresses one record at a time. It reuses zlib's 40 kB of state, which cost more than a usual record.
type inflater struct{ zlib io.Reader }

// prefix is like Prefix. If cut is set, record may itself be a prefix, and the result is what can be
// decompressed. Otherwise a truncated stream is an error, because its checksum was not verified.
func (z *inflater) prefix(record []byte, limit int, cut bool) ([]byte, error) {
	if !isCompressed(record) {
		return record, nil
	}
	source := bytes.NewReader(record[len(compressed):])
	defer source.Reset(nil) // z must not keep the record from being collected
	in, err := z.inflate(source, limit)
	if err != nil {
		return nil, err
	}
	out, err := expand(in, len(record))
	if err != nil && !(cut && errors.Is(err, io.ErrUnexpectedEOF)) {
		return nil, damaged(err)
	}
	return out, nil
}

// expand reads in to its end, into a buffer that starts with the given size and doubles up to the limit.
// [io.ReadAll] would copy the result once more, also the prefix that a scan of a large record discards.
func expand(in *io.LimitedReader, initial int) ([]byte, error) {
	var out []byte
	for {
		if len(out) == cap(out) && in.N > 0 {
			more := min(max(len(out), initial), int(in.N))
			out = append(make([]byte, 0, len(out)+more), out...)
		}
		n, err := in.Read(out[len(out):cap(out)])
		out = out[:len(out)+n]
		if err == io.EOF {
			return out, nil
		}
		if err != nil {
			return out, err
		}
	}
}

// inflate returns a reader of the first limit bytes that source expands to.
func (z *inflater) inflate(source io.Reader, limit int) (*io.LimitedReader, error) {
	var err error
	if used, ok := z.zlib.(zlib.Resetter); ok {
		err = used.Reset(source, nil)
	} else {
		z.zlib, err = zlib.NewReader(source)
	}
	if err != nil {
		return nil, damaged(err)
	}
	return &io.LimitedReader{R: z.zlib, N: int64(limit)}, nil
}

func damaged(cause error) error {
	return &Error{Reason: "compressed record is damaged: " + cause.Error()}
}

func tooLong() error { return &Error{Reason: "compressed record is too long"} }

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
	case isCompressed(record):
		if len(record) > MaxEncodedBlob {
			return false
		}
		inner, err := Plain(record)
		return err != nil || IsBlob(inner) || isCompressed(inner) || Opaque(inner)
	}
	var m machine
	if m.init(record) != nil {
		return true
	}
	v, err := m.run()
	return err != nil || v.kind != kindGlobal && v.kind != kindTuple
}
