package zeowire

import (
	"bytes"
	"encoding/base64"
	"fmt"
	"math"
	"strconv"
	"strings"

	"github.com/zeoraid/raidstorage/storage"
)

// Kind is the type of a Value.
type Kind uint8

// The kinds, with their Python types.
const (
	KindNone      Kind = iota // None
	KindBool                  // bool
	KindInt                   // int, 64 bits
	KindFloat                 // float
	KindText                  // str, in UTF-8; from a pickle it may contain lone surrogates
	KindBytes                 // bytes
	KindTuple                 // tuple; in MessagePack also a list
	KindList                  // list
	KindDict                  // dict
	KindException             // an exception, as data
	KindPrefix                // ZopeUndo.Prefix.Prefix, in the filter of undoInfo
	KindBig                   // int of more than 64 bits
	KindObject                // a set, a date and so on, as data; see object.go
	KindRaised                // an exception as sent before protocol 5; never decoded
	kindGlobal                // a class name; only inside the decoder
)

// isStr marks a Python 2 str, which the receiver may treat as text or as bytes.
const isStr = 1

// Value is a Python value in a message. The zero Value is None. Values are immutable: copies share
// memory, and decoded text and bytes share the frame.
type Value struct {
	kind  Kind
	num   uint64  // a bool, an int or the bits of a float; for text, isStr or 0
	data  []byte  // text, bytes, a class name, the path of a prefix, or a big int
	items []Value // dict: alternating keys and values; exception: args, attributes; object: args, optional state
}

// None returns None.
func None() Value { return Value{} }

// Bool returns a bool.
func Bool(b bool) Value {
	if b {
		return Value{kind: KindBool, num: 1}
	}
	return Value{kind: KindBool}
}

// Int returns an int.
func Int(n int64) Value { return Value{kind: KindInt, num: uint64(n)} }

// Float returns a float.
func Float(f float64) Value { return Value{kind: KindFloat, num: math.Float64bits(f)} }

// Text returns a str. s must be UTF-8.
func Text(s string) Value { return Value{kind: KindText, data: []byte(s)} }

// Bytes returns a bytes object that shares b. A nil b is empty.
func Bytes(b []byte) Value { return Value{kind: KindBytes, data: b} }

// OID returns an oid as 8 bytes.
func OID(oid storage.OID) Value { b := oid.Bytes(); return Bytes(b[:]) }

// TID returns a tid as 8 bytes.
func TID(tid storage.TID) Value { b := tid.Bytes(); return Bytes(b[:]) }

// Tuple returns a tuple that shares items.
func Tuple(items ...Value) Value { return Value{kind: KindTuple, items: items} }

// List returns a list that shares items.
func List(items ...Value) Value { return Value{kind: KindList, items: items} }

// Pair is an entry of a dict.
type Pair struct{ Key, Value Value }

// Entry returns a dict entry with a text key.
func Entry(key string, v Value) Pair { return Pair{Key: Text(key), Value: v} }

// Dict returns a dict with the entries in the given order.
func Dict(entries ...Pair) Value {
	items := make([]Value, 0, 2*len(entries))
	for _, e := range entries {
		items = append(items, e.Key, e.Value)
	}
	return Value{kind: KindDict, items: items}
}

// DictOf returns a dict that shares items, which are alternating keys and values.
func DictOf(items []Value) Value { return Value{kind: KindDict, items: items} }

// Prefix returns a ZopeUndo.Prefix, which equals every path that begins with path. Only pickle can
// encode it.
func Prefix(path string) Value { return Value{kind: KindPrefix, data: []byte(path)} }

// Kind returns the type.
func (v Value) Kind() Kind { return v.kind }

// IsNone reports whether v is None.
func (v Value) IsNone() bool { return v.kind == KindNone }

// Bool returns the value of a bool. Like Python, it also accepts the ints 0 and 1.
func (v Value) Bool() (b, ok bool) {
	ok = v.kind == KindBool || v.kind == KindInt && v.num <= 1
	return ok && v.num == 1, ok
}

// Int returns the value of an int. Like Python, it also accepts a bool.
func (v Value) Int() (int64, bool) {
	if v.kind != KindInt && v.kind != KindBool {
		return 0, false
	}
	return int64(v.num), true
}

// Float returns the value of a float. Like Python, it also accepts an int.
func (v Value) Float() (float64, bool) {
	if v.kind == KindFloat {
		return math.Float64frombits(v.num), true
	}
	n, ok := v.Int()
	return float64(n), ok
}

// Text returns a copy of a str. A Python 2 str need not be UTF-8.
func (v Value) Text() (string, bool) {
	if v.kind != KindText {
		return "", false
	}
	return string(v.data), true
}

// isBytesLike reports whether v is bytes or a Python 2 str.
func (v Value) isBytesLike() bool { return v.kind == KindBytes || v.kind == KindText && v.num == isStr }

// Bytes returns the content of a bytes object without copying it. b is not nil if ok is true.
func (v Value) Bytes() (b []byte, ok bool) {
	if !v.isBytesLike() {
		return nil, false
	}
	if v.data == nil {
		return []byte{}, true
	}
	return v.data, true
}

// OID returns the oid in an 8-byte value.
func (v Value) OID() (storage.OID, bool) {
	if !v.isBytesLike() || len(v.data) != 8 {
		return 0, false
	}
	oid, err := storage.OIDFromBytes(v.data)
	return oid, err == nil
}

// TID returns the tid in an 8-byte value.
func (v Value) TID() (storage.TID, bool) {
	oid, ok := v.OID()
	return storage.TID(oid), ok
}

// Items returns the items of a tuple or list without copying them. It accepts both because
// MessagePack does not distinguish them.
func (v Value) Items() ([]Value, bool) {
	if v.kind != KindTuple && v.kind != KindList {
		return nil, false
	}
	return v.items, true
}

// Pairs returns the alternating keys and values of a dict, in their original order and without
// copying them. If a key occurs twice, the last one counts.
func (v Value) Pairs() ([]Value, bool) {
	if v.kind != KindDict {
		return nil, false
	}
	return v.items, true
}

// Get looks up a text key in a dict.
func (v Value) Get(key string) (Value, bool) {
	if v.kind != KindDict {
		return Value{}, false
	}
	for i := len(v.items) - 2; i >= 0; i -= 2 {
		if k := v.items[i]; k.kind == KindText && string(k.data) == key {
			return v.items[i+1], true
		}
	}
	return Value{}, false
}

// PrefixPath returns the path of a Prefix.
func (v Value) PrefixPath() (string, bool) {
	if v.kind != KindPrefix {
		return "", false
	}
	return string(v.data), true
}

// hashable reports whether Python would accept v as a dict key.
func (v Value) hashable() bool {
	switch v.kind {
	case KindTuple:
		for _, item := range v.items {
			if !item.hashable() {
				return false
			}
		}
		return true
	case KindList, KindDict, KindException, KindPrefix, kindGlobal:
		return false
	case KindObject:
		return !v.mutable()
	}
	return true
}

// Equal reports whether two Values have the same type and content. Dicts must have the same order,
// and floats the same bits. A Python 2 str equals both text and bytes with its content.
func (v Value) Equal(w Value) bool {
	if v.kind == KindText && v.num == isStr || w.kind == KindText && w.num == isStr {
		counted := func(v Value) bool { return v.kind == KindText || v.kind == KindBytes }
		return counted(v) && counted(w) && bytes.Equal(v.data, w.data)
	}
	if v.kind != w.kind || v.num != w.num || len(v.items) != len(w.items) || !bytes.Equal(v.data, w.data) {
		return false
	}
	for i := range v.items {
		if !v.items[i].Equal(w.items[i]) {
			return false
		}
	}
	return true
}

// Clone returns a Value that shares no memory with v.
func (v Value) Clone() Value {
	v.data = bytes.Clone(v.data)
	if v.items != nil {
		items := make([]Value, len(v.items))
		for i, item := range v.items {
			items[i] = item.Clone()
		}
		v.items = items
	}
	return v
}

// String formats v approximately as Python would.
func (v Value) String() string {
	var b strings.Builder
	v.write(&b)
	return b.String()
}

func (v Value) write(b *strings.Builder) {
	switch v.kind {
	case KindNone:
		b.WriteString("None")
	case KindBool:
		b.WriteString([]string{"False", "True"}[v.num&1])
	case KindInt:
		b.WriteString(strconv.FormatInt(int64(v.num), 10))
	case KindFloat:
		fmt.Fprintf(b, "%v", math.Float64frombits(v.num))
	case KindText, kindGlobal:
		fmt.Fprintf(b, "%q", v.data)
	case KindBytes:
		fmt.Fprintf(b, "b%q", v.data)
	case KindPrefix:
		fmt.Fprintf(b, "Prefix(%q)", v.data)
	case KindException, KindRaised:
		fmt.Fprintf(b, "%s%v%v", v.data, v.items[0], v.items[1])
	case KindBig:
		b.WriteString(v.bigText())
	case KindObject:
		v.writeObject(b)
	case KindTuple:
		writeItems(b, "(", ")", v.items, 0)
	case KindList:
		writeItems(b, "[", "]", v.items, 0)
	case KindDict:
		writeItems(b, "{", "}", v.items, 1)
	}
}

// writeItems writes items with commas, or with a colon after each key.
func writeItems(b *strings.Builder, open, end string, items []Value, colons int) {
	b.WriteString(open)
	for i, item := range items {
		item.write(b)
		switch {
		case i&1 < colons:
			b.WriteString(": ")
		case i < len(items)-1:
			b.WriteString(", ")
		}
	}
	b.WriteString(end)
}

// UndoID returns the id of a transaction in undo logs: its tid in base64.
func UndoID(tid storage.TID) Value {
	b := tid.Bytes()
	return Bytes(base64.StdEncoding.AppendEncode(nil, b[:]))
}

// ParseUndoID is the inverse of [UndoID]. It ignores white space around the id.
func ParseUndoID(id []byte) (storage.TID, bool) {
	b, err := base64.StdEncoding.AppendDecode(nil, bytes.TrimSpace(id))
	if err != nil {
		return 0, false
	}
	tid, err := storage.TIDFromBytes(b)
	return tid, err == nil
}
