package pickleref

import (
	"bytes"
	"fmt"

	"github.com/zeoraid/raidstorage/storage"
)

// OpaqueError reports that garbage collection has met an [Opaque] record, or one that a [Finder] has failed
// to read. It wraps the error that [storage.Packer] specifies for unreadable references, without calling the
// storage damaged.
type OpaqueError struct {
	Cause  storage.CorruptError
	Finder error // the failure of the Finder; nil if the storage has none
	Codec  error // the failure of the Decoder, if that came first
}

func (e *OpaqueError) Error() string {
	prefix := fmt.Sprintf("storage %s: cannot collect garbage: ", e.Cause.Storage)
	if e.Codec != nil {
		return prefix + fmt.Sprintf("the record of object %v in transaction %v: %v", e.Cause.OID, e.Cause.TID, e.Codec)
	}
	if e.Finder != nil {
		return prefix + fmt.Sprintf("the References function failed on the record of object %v in transaction %v: %v",
			e.Cause.OID, e.Cause.TID, e.Finder)
	}
	return prefix + fmt.Sprintf("the record of object %v is not a ZODB pickle, or the client has encrypted it; "+
		"pack without garbage collection (pack-gc false), or, in a Go program, give the storage a References function", e.Cause.OID)
}

// Unwrap omits e.Finder and e.Codec, whose types must not decide how a mirror classifies the failure.
func (e *OpaqueError) Unwrap() error { return &e.Cause }

// Finder is a program's own function that finds the references of a record.
type Finder func(record []byte) ([]storage.OID, error)

// Find calls f, and converts a panic to an error, because a pack runs on goroutines that the program does not
// own. f gets a copy of record: decrypting in place would otherwise change what the pack keeps.
func (f Finder) Find(record []byte) (refs []storage.OID, err error) {
	if HasCodecMark(record) {
		return nil, errNoCodec
	}
	defer recoverTo(&err)
	return f(bytes.Clone(record))
}

// recoverTo, which must be deferred, converts a panic to an error.
func recoverTo(err *error) {
	if p := recover(); p != nil {
		*err = fmt.Errorf("panic: %v", p)
	}
}

// StrictReferences is like [Scanner.References], but rejects data that only happens to begin with two pickles,
// as some ciphertexts do. Garbage collection would find no references in it, and remove live objects.
func (s *Scanner) StrictReferences(dst []storage.OID, record []byte) ([]storage.OID, error) {
	dst, err := s.References(dst, record)
	if err == nil && s.rest > 0 && Opaque(record) {
		err = &Error{Offset: s.m.pos, Reason: "the record has no class, and data follows its pickles"}
	}
	return dst, err
}
