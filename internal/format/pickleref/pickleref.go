// Package pickleref finds the references in ZODB object records.
//
// A record is two consecutive pickles that share a memo: the class, or a tuple of class and
// arguments, and the state. A reference to another persistent object is a persistent id in one of
// the forms of ZODB.serialize:
//
//	oid                              strong
//	(oid, class)                     strong
//	['w', (oid,)]                    weak
//	['w', (oid, database)]           weak, into another database
//	['m', (database, oid, class)]    into another database
//	['n', (database, oid)]           into another database
//	[oid]                            weak, written by old versions
//
// Only strong references keep an object alive in its database. Like ZODB.serialize.referencesf,
// [References] returns only those; [Scanner.Foreign] has the ones into other databases. An oid is bytes, or a string if an old or Python 2 pickler wrote
// it.
//
// No Python objects are built. A small machine executes protocols 0 to 5 on symbolic values that
// hold only what references and class names need.
package pickleref

import (
	"bytes"
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/zeoraid/raidstorage/storage"
)

// Error reports that a record is not two well-formed pickles, or has a persistent id of unknown
// form.
type Error struct {
	Offset int // of the opcode in the record, in bytes
	Reason string
}

func (e *Error) Error() string {
	return fmt.Sprintf("pickle at offset %d: %s", e.Offset, e.Reason)
}

// References appends the strong references of record to dst, in order and with duplicates, and
// returns the extended slice. With an [*Error] the slice holds the references found so far. Memory
// use is a small multiple of the record's length. A large compressed record is not expanded, and takes
// memory only for the number of its objects. Like ZODB, References ignores data after the second pickle.
func References(dst []storage.OID, record []byte) ([]storage.OID, error) {
	var s Scanner
	return s.References(dst, record)
}

// Scanner finds the references of many records and reuses its memory between them. The zero value
// is ready to use. A Scanner must not be copied after first use and is not safe for concurrent use.
type Scanner struct {
	m    machine
	rest int // the bytes after the pickles of the last record
}

// References is like the function [References].
func (s *Scanner) References(dst []storage.OID, record []byte) ([]storage.OID, error) {
	m := &s.m
	if err := m.init(record); err != nil {
		return dst, err
	}
	m.refs = dst
	var err error
	s.rest, err = m.runRecord()
	dst = m.refs
	m.refs, m.stream = nil, nil
	if len(m.foreign) == 0 { // otherwise ForeignClass needs the record
		m.record = nil
	}
	return dst, err
}

// Omitted reports whether the last record that was scanned without an error also has weak or
// cross-database references.
func (s *Scanner) Omitted() bool { return s.m.omitted }

// Class returns the module and name of the object's class. It returns an [*Error] if the class
// pickle is malformed or refers to a persistent class.
func Class(record []byte) (module, name string, err error) {
	var m machine
	if record, err = m.inflater.prefix(record, maxInflated, true); err != nil { // a prefix may be enough
		return "", "", err
	}
	if err := m.init(record); err != nil {
		return "", "", err
	}
	v, err := m.run()
	if err != nil {
		return "", "", err
	}
	if v.kind == kindTuple { // (class, arguments)
		v = m.nodes[v.start].first
	}
	if v.kind == kindGlobal || v.kind == kindTuple { // or (module, name)
		n := m.nodes[v.start]
		if n.first.isText() && n.second.isText() {
			return string(m.text(n.first)), string(m.text(n.second)), nil
		}
	}
	return "", "", &Error{Offset: 0, Reason: "the class is not specified by name"}
}

// Limits of ClassName.
const (
	// MaxClassPickle is how many bytes of a record ClassName reads.
	MaxClassPickle = 4 << 10
	maxClassName   = 256
)

// ClassName returns the object's class for display, as module.name. It returns "" if the class is
// unknown, longer than 256 bytes, not UTF-8, or not printable. It needs only the first
// [MaxClassPickle] bytes of the record.
func ClassName(record []byte) string {
	module, name, err := Class(record[:min(len(record), MaxClassPickle)])
	if err != nil {
		return ""
	}
	return displayName(module, name)
}

func displayName(module, name string) string {
	if module == "" || name == "" || len(module)+1+len(name) > maxClassName {
		return ""
	}
	class := module + "." + name
	if !utf8.ValidString(class) || strings.ContainsFunc(class, func(r rune) bool { return !unicode.IsGraphic(r) }) {
		return ""
	}
	return class
}

// IsBlob reports whether record belongs to a blob, by the rule of ZODB.blob.is_blob_record: its
// class is ZODB.blob.Blob, without arguments. It returns false for a malformed record.
func IsBlob(record []byte) bool {
	// The fast path for nearly all records. A pickler writes only a few bytes before the module.
	if !bytes.Contains(record[:min(len(record), 128)], []byte("ZODB.blob")) {
		return false
	}
	var m machine
	if m.init(record) != nil {
		return false
	}
	v, err := m.run()
	return err == nil && m.isGlobal(v, "ZODB.blob", "Blob")
}

// Check returns an [*Error] unless record starts with two valid pickles, and otherwise the number
// of bytes after them. It accepts persistent ids of any form.
func Check(record []byte) (rest int, err error) {
	var m machine
	if err := m.init(record); err != nil {
		return 0, err
	}
	m.anyID = true
	return m.runRecord()
}
