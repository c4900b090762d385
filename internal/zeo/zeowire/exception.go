package zeowire

import (
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/zeoraid/raidstorage/storage"
)

// Class paths of the exceptions that the Python client re-raises, and of others that servers send.
const (
	ClassKeyError       = "builtins.KeyError"
	ClassTypeError      = "builtins.TypeError"
	ClassValueError     = "builtins.ValueError"
	ClassAttributeError = "builtins.AttributeError"
	ClassAssertionError = "builtins.AssertionError"
	ClassException      = "builtins.Exception"
	ClassConflict       = "ZODB.POSException.ConflictError"
	ClassReadConflict   = "ZODB.POSException.ReadConflictError"
	ClassPOSKey         = "ZODB.POSException.POSKeyError"
	ClassReadOnly       = "ZODB.POSException.ReadOnlyError"
	ClassStorageTxn     = "ZODB.POSException.StorageTransactionError"
	ClassStorage        = "ZODB.POSException.StorageError"
	ClassUndo           = "ZODB.POSException.UndoError"
	ClassMultipleUndo   = "ZODB.POSException.MultipleUndoErrors"
	ClassUnsupported    = "ZODB.POSException.Unsupported"
)

// ClassAwaitsRepair replaces ClassStorage if a host refuses its leader's vote during a repair. Clients never get it.
const ClassAwaitsRepair = "zeoraid.AwaitsRepair"

// Exception is a Python exception as data.
type Exception struct {
	Class string // dotted path
	Args  Value  // a tuple
	Attrs Value  // a dict
}

func (e *Exception) Error() string {
	return "server exception " + e.Class + e.State().String()
}

// NewException returns an exception without attributes.
func NewException(class string, args ...Value) *Exception {
	return &Exception{Class: class, Args: Tuple(args...), Attrs: Dict()}
}

// State returns what an error reply carries besides the class: the attributes, or the arguments if
// there are none.
func (e *Exception) State() Value {
	if len(e.Attrs.items) > 0 {
		return e.Attrs
	}
	return Value{kind: KindTuple, items: e.Args.items}
}

// Value returns e as a Value, for an exception nested in a message.
func (e *Exception) Value() Value {
	return Value{kind: KindException, data: []byte(e.Class), items: []Value{
		{kind: KindTuple, items: e.Args.items}, {kind: KindDict, items: e.Attrs.items},
	}}
}

// Exception returns the exception in v, which is a KindException or, in MessagePack, a pair of
// class path and state.
func (v Value) Exception() (*Exception, bool) {
	if v.kind == KindException {
		return &Exception{Class: string(v.data), Args: v.items[0], Attrs: v.items[1]}, true
	}
	return exceptionOf(v)
}

func exceptionOf(v Value) (*Exception, bool) {
	pair, ok := v.Items()
	if !ok || len(pair) != 2 || pair[0].kind != KindText {
		return nil, false
	}
	e := NewException(string(pair[0].data))
	if name, ok := strings.CutPrefix(e.Class, "exceptions."); ok { // Python 2's module
		e.Class = "builtins." + name
	}
	switch state := pair[1]; state.kind {
	case KindDict:
		e.Attrs = state
	case KindTuple, KindList:
		e.Args.items = state.items
	default:
		return nil, false
	}
	return e, true
}

// POSKeyError returns the exception for a missing object or revision.
func POSKeyError(oid storage.OID) *Exception { return NewException(ClassPOSKey, OID(oid)) }

// NoBlobError returns the POSKeyError for a missing blob.
func NoBlobError(oid storage.OID, tid storage.TID) *Exception {
	return NewException(ClassPOSKey, Text("No blob file"), OID(oid), TID(tid))
}

// ReadOnlyError returns the exception for a write to a read-only storage.
func ReadOnlyError() *Exception { return NewException(ClassReadOnly) }

// StorageTransactionError returns the exception for a call that names a transaction other than the
// connection's current one, which may be None.
func StorageTransactionError(current, given Value) *Exception {
	return NewException(ClassStorageTxn, current, given)
}

// KeyError returns the exception for a missing key.
func KeyError(key Value) *Exception { return NewException(ClassKeyError, key) }

// ValueError returns the exception for an invalid argument.
func ValueError(text string) *Exception { return NewException(ClassValueError, Text(text)) }

// Conflict holds the details of a ConflictError or ReadConflictError.
type Conflict struct {
	OID       storage.OID
	ClassName string // the object's class, or empty if unknown
	Committed storage.TID
	Read      storage.TID
}

// ConflictError returns the exception for a store of an object that has changed since it was read.
func ConflictError(c Conflict) *Exception {
	return c.exception(ClassConflict, "database conflict error")
}

// ReadConflictError returns the exception for a checked object that has changed.
func ReadConflictError(c Conflict) *Exception {
	return c.exception(ClassReadConflict, "database read conflict error")
}

func (c Conflict) exception(class, message string) *Exception {
	name := None()
	if c.ClassName != "" {
		name = Text(c.ClassName)
	}
	return &Exception{Class: class, Attrs: Dict(
		Entry("message", Text(message)), Entry("oid", OID(c.OID)), Entry("class_name", name),
		Entry("serials", Tuple(TID(c.Committed), TID(c.Read))),
	)}
}

// Conflict returns the details of a ConflictError or ReadConflictError.
func (e *Exception) Conflict() (c Conflict, ok bool) {
	if e.Class != ClassConflict && e.Class != ClassReadConflict {
		return c, false
	}
	oid, _ := e.Attrs.Get("oid")
	name, _ := e.Attrs.Get("class_name")
	serials, _ := e.Attrs.Get("serials")
	c.OID, ok = oid.OID()
	c.ClassName, _ = name.Text()
	pair, _ := serials.Items()
	if !ok || len(pair) != 2 {
		return Conflict{}, false
	}
	var ok1, ok2 bool
	c.Committed, ok1 = pair[0].TID()
	c.Read, ok2 = pair[1].TID()
	return c, ok1 && ok2
}

// UndoFailure describes an object that blocks an undo.
type UndoFailure struct {
	OID    storage.OID
	Reason string
}

// UndoError returns the exception for a transaction that cannot be undone. hasOID reports whether
// f.OID names the blocking object.
func UndoError(f UndoFailure, hasOID bool) *Exception {
	oid := None()
	if hasOID {
		oid = OID(f.OID)
	}
	args := Tuple(Text(f.Reason), oid)
	if !hasOID {
		args = Tuple(Text(f.Reason))
	}
	return &Exception{Class: ClassUndo, Args: args, Attrs: Dict(Entry("_reason", Text(f.Reason)), Entry("_oid", oid))}
}

// MultipleUndoErrors returns the exception that lists the objects which block an undo.
// With msgpack, its str() raises TypeError in the client, as with runzeo; repr() works.
func MultipleUndoErrors(failures []UndoFailure) *Exception {
	errs := make([]Value, 0, len(failures))
	for _, f := range failures {
		errs = append(errs, Tuple(OID(f.OID), UndoError(f, true).Value()))
	}
	list := List(errs...)
	e := &Exception{Class: ClassMultipleUndo, Args: Tuple(list)}
	if len(errs) > 0 { // ZODB passes the first pair to UndoError, in this order
		e.Attrs = Dict(Entry("_reason", errs[0].items[0]), Entry("_oid", errs[0].items[1]), Entry("_errs", list))
	} else {
		e.Attrs = Dict(Entry("_errs", list))
	}
	return e
}

// UndoFailures returns the details of an UndoError or MultipleUndoErrors. A failure without an
// object has oid 0.
func (e *Exception) UndoFailures() (failures []UndoFailure, ok bool) {
	switch e.Class {
	case ClassUndo:
		f, ok := e.undoFailure()
		return []UndoFailure{f}, ok
	case ClassMultipleUndo:
		errs, _ := e.Attrs.Get("_errs")
		items, ok := errs.Items()
		if !ok {
			return nil, false
		}
		for _, item := range items {
			pair, ok := item.Items()
			if !ok || len(pair) != 2 {
				return nil, false
			}
			inner, ok := pair[1].Exception()
			if !ok {
				return nil, false
			}
			f, ok := inner.undoFailure()
			if !ok {
				return nil, false
			}
			if oid, ok := pair[0].OID(); ok {
				f.OID = oid
			}
			failures = append(failures, f)
		}
		return failures, true
	}
	return nil, false
}

func (e *Exception) undoFailure() (f UndoFailure, ok bool) {
	reason, _ := e.Attrs.Get("_reason")
	oid, _ := e.Attrs.Get("_oid")
	f.Reason, ok = reason.Text()
	f.OID, _ = oid.OID()
	return f, ok
}

// Printable returns e with text that a client of the given encoding can decode and print. Errors quote
// paths and names, which may be any bytes. Invalid UTF-8 would make a client close its connection, and
// Python 2 mixes str and unicode in messages, which works only for ASCII. Such bytes are escaped.
func (e *Exception) Printable(enc Encoding) *Exception {
	return &Exception{Class: e.Class, Args: e.Args.printable(enc), Attrs: e.Attrs.printable(enc)}
}

func (v Value) printable(enc Encoding) Value {
	isText := v.kind == KindText && v.num != isStr // a Python 2 str may be an oid
	if isText && (!utf8.Valid(v.data) || enc == Pickle2 && !ascii(v.data)) {
		var escaped []byte
		for _, c := range v.data {
			if c < utf8.RuneSelf {
				escaped = append(escaped, c)
			} else {
				escaped = fmt.Appendf(escaped, `\x%x`, c)
			}
		}
		v.data = escaped
	}
	v.items = slices.Clone(v.items)
	for i, item := range v.items {
		v.items[i] = item.printable(enc)
	}
	return v
}

// Raised returns e as replies carried it before protocol 5: the class, and an instance made by
// calling it with the arguments and then setting any attributes. Clients accept only classes that they
// can import.
// A class that is not listed here becomes StorageError. Python 2 gets bytes outside ASCII as escapes.
func (e *Exception) Raised() Value {
	class, args, attrs := e.Class, e.Args, Dict()
	switch e.Class {
	case ClassConflict, ClassReadConflict:
		// The two constructors differ, and neither takes a class name. ZODB 4 requires args in the state.
		args, attrs = Tuple(), DictOf(append(slices.Clone(e.Attrs.items), Text("args"), Tuple()))
	case ClassPOSKey:
		for _, item := range e.Args.items { // for a missing blob, a message precedes the oid
			if _, ok := item.OID(); ok {
				args = Tuple(item)
				break
			}
		}
	case ClassReadOnly, ClassStorage, ClassStorageTxn, ClassValueError:
	case ClassUndo, ClassMultipleUndo:
		class, args = ClassUndo, Tuple(Text("the transaction cannot be undone"))
		if failures, ok := e.UndoFailures(); ok && len(failures) > 0 {
			oid := OID(failures[0].OID)
			if e.Class == ClassUndo {
				oid, _ = e.Attrs.Get("_oid") // None if no object blocks the undo
			}
			args = Tuple(Text(failures[0].Reason), oid)
		}
	default:
		class, args = ClassStorage, Tuple(Text(e.Class+e.State().String()))
	}
	return Value{kind: KindRaised, data: []byte(class), items: []Value{args, attrs}}
}

// Instance is like Raised, but omits the class.
func (e *Exception) Instance() Value {
	v := e.Raised()
	v.num = instanceOnly
	return v
}

// instanceOnly marks a KindRaised that is encoded without its class.
const instanceOnly = 1
