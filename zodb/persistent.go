package zodb

import (
	"encoding/binary"

	"github.com/zeoraid/raidstorage/storage"
)

// This file reads the class descriptions and persistent ids that Python's ZODB.serialize defines.

// objectOf interprets a record's first pickle: a class, or a class and its arguments or None.
func objectOf(header any) (*Object, bool) {
	var args Tuple
	if pair, ok := header.(Tuple); ok && len(pair) == 2 {
		if args, ok = pair[1].(Tuple); !ok && pair[1] != nil {
			return nil, false
		}
		header = pair[0]
	}
	class, ok := classOf(header)
	return &Object{Class: class, Args: args}, ok
}

// classOf interprets a global, or a pair of module and name.
func classOf(v any) (Class, bool) {
	if pair, ok := v.(Tuple); ok && len(pair) == 2 {
		module, hasModule := textOf(pair[0])
		name, hasName := textOf(pair[1])
		if hasModule && hasName {
			return Class{module, name}, true
		}
	}
	class, ok := v.(Class)
	return class, ok
}

// refOf interprets a persistent id.
func refOf(id any) (ref Ref, ok bool) {
	switch id := id.(type) {
	case *List:
		return extendedRefOf(id.Items)
	case Tuple:
		if len(id) == 2 {
			ref.Class, _ = classOf(id[1])
			ref.OID, ok = oidOf(id[0])
		}
	default:
		ref.OID, ok = oidOf(id)
	}
	return ref, ok
}

// extendedRefOf interprets a weak or cross-database reference.
func extendedRefOf(id []any) (ref Ref, ok bool) {
	var kind string
	var args Tuple
	switch len(id) {
	case 1: // the oldest form
		kind, args = "w", id
	case 2:
		kind, _ = textOf(id[0])
		args, _ = id[1].(Tuple)
	}
	var oid, database any
	switch {
	case kind == "w" && len(args) == 1:
		oid, database = args[0], ""
	case kind == "w" && len(args) == 2:
		oid, database = args[0], args[1]
	case kind == "n" && len(args) == 2:
		database, oid = args[0], args[1]
	case kind == "m" && len(args) == 3:
		database, oid = args[0], args[1]
		ref.Class, _ = classOf(args[2])
	}
	ref.Weak = kind == "w"
	if ref.Database, ok = textOf(database); ok {
		ref.OID, ok = oidOf(oid)
	}
	return ref, ok
}

func oidOf(v any) (storage.OID, bool) {
	const size = 8
	raw, ok := bytesOf(v)
	if text, isText := v.(string); isText && len(text) <= 2*size { // Python 3 has rewritten a Str
		raw, ok = latin1(text)
	}
	if !ok || len(raw) != size {
		return 0, false
	}
	return storage.OID(binary.BigEndian.Uint64([]byte(raw))), true
}
