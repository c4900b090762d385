package zodb

import (
	"slices"

	"github.com/zeoraid/raidstorage/storage"
)

// Object is a persistent object, as one record stores it.
type Object struct {
	Class Class
	Args  Tuple // the result of __getnewargs__, which few classes have
	State any   // the result of __getstate__, usually a *Dict of attributes
}

// Attr returns a stored attribute, or nil if there is none. A default that the class provides is
// not stored. A nil Object has no attributes.
func (o *Object) Attr(name string) any {
	if o == nil {
		return nil
	}
	value, _ := attribute(o.State, name)
	return value
}

func attribute(state any, name string) (any, bool) {
	parts, ok := state.(Tuple) // __dict__ and __slots__
	if !ok || len(parts) != 2 {
		parts = Tuple{state}
	}
	for _, part := range parts {
		attributes, _ := part.(*Dict)
		if value, ok := attributes.Get(name); ok {
			return value, true
		}
	}
	return nil, false
}

// Class names a Python class, function or other global, as the record spells it.
type Class struct{ Module, Name string }

// Ref is a reference to a persistent object.
type Ref struct {
	OID      storage.OID
	Class    Class  // the target's class when the reference was written, or zero
	Weak     bool   // a pack may have removed the target
	Database string // the name of the database that OID belongs to, or "" for the same one
}

// Instance describes the call with which Python would create a value. In every protocol, a set is a
// call of set or frozenset with one [*List].
type Instance struct {
	Callable any  // usually a Class
	New      bool // the call is Callable.__new__(Callable, *Args)
	Args     Tuple
	State    any    // the argument of __setstate__, usually a *Dict of attributes; or nil
	Items    []any  // the items of a list-like value
	Pairs    []Pair // the items of a dict-like value
}

// Attr is like [Object.Attr].
func (v *Instance) Attr(name string) any {
	if v == nil {
		return nil
	}
	value, _ := attribute(v.State, name)
	return value
}

// Class returns the class of v, even if the record creates v through a helper of copyreg, as those of
// Python 2 do. If another function creates v, Class returns that function. The result is zero if v is
// nil, or if its callable has no name.
func (v *Instance) Class() Class {
	if v == nil {
		return Class{}
	}
	class, _ := v.Callable.(Class)
	isHelper := class.isCopyreg("_reconstructor") || class.isCopyreg("__newobj__") || class.isCopyreg("__newobj_ex__")
	if isHelper && len(v.Args) > 0 {
		class, _ = v.Args[0].(Class)
	}
	return class
}

// reconstructed returns the built-in base class of v and its value as such, if v has the form of
// protocols 0 and 1, which have no opcode for __new__.
func (v *Instance) reconstructed() (base Class, contents any, ok bool) {
	if class, _ := v.Callable.(Class); !class.isCopyreg("_reconstructor") || len(v.Args) != 3 {
		return base, nil, false
	}
	base, ok = v.Args[1].(Class)
	return base, v.Args[2], ok
}

// canonical returns v in the form that Python 3 writes with protocol 3.
func (v *Instance) canonical() Instance {
	c := *v
	class, _ := v.Callable.(Class)
	if _, contents, ok := v.reconstructed(); ok {
		c.Callable, c.New, c.Args = v.Args[0], true, nil
		switch contents := contents.(type) {
		case nil:
		case *List:
			c.Items = contents.Items
		case *Dict:
			c.Pairs = contents.Pairs
		default:
			c.Args = Tuple{contents}
		}
	} else if class.isCopyreg("__newobj__") && len(v.Args) > 0 {
		c.Callable, c.New, c.Args = v.Args[0], true, v.Args[1:]
	} else if class == (Class{"collections", "OrderedDict"}) && len(v.Args) == 1 && v.Pairs == nil {
		c.Args = nil
		for _, item := range elements(v.Args[0]) {
			pair := elements(item)
			if len(pair) != 2 {
				return *v
			}
			c.Pairs = append(c.Pairs, Pair{pair[0], pair[1]})
		}
	}
	return c
}

// dictArgument returns the dict from which v is created, if that is its only argument. A frozendict, a Counter and
// their subclasses store their items in that way.
func (v *Instance) dictArgument() *Dict {
	if len(v.Args) != 1 {
		return nil
	}
	items, _ := v.Args[0].(*Dict)
	return items
}

// elements returns the items of a list or tuple, and nil for any other value.
func elements(v any) []any {
	if list, ok := v.(*List); ok {
		return list.Items
	}
	tuple, _ := v.(Tuple)
	return tuple
}

// Pair is an entry of a dict or a tree.
type Pair struct{ Key, Value any }

// Dict is a Python dict, in its stored order.
type Dict struct{ Pairs []Pair }

// Get searches the pairs for key, and reports whether it exists. It takes the keys that [Tree.Get]
// takes, and also a [Class] or [Ref]. A nil Dict is empty.
func (d *Dict) Get(key any) (any, bool) {
	if d == nil {
		return nil, false
	}
	for _, p := range slices.Backward(d.Pairs) { // Python keeps the last value of a repeated key
		if sameKey(key, p.Key) {
			return p.Value, true
		}
	}
	return nil, false
}

// List is a Python list.
type List struct{ Items []any }

// Tuple is a Python tuple.
type Tuple []any

// Bytes is a Python bytes value.
type Bytes string

// Str is a str of Python 2, which holds either binary data or text in an unknown encoding.
type Str string

// Text returns the contents of a string, a [Str], [Bytes], or an instance of a subclass of these, such
// as a translatable message of Zope. It converts no encoding. It reports false for any other value.
//
// A record does not show what a class inherits from, so any instance whose __new__ takes just one
// string counts as a string.
func Text(v any) (string, bool) {
	if instance, _ := v.(*Instance); instance != nil {
		c := instance.canonical()
		isMessage := c.Class() == Class{"zope.i18nmessageid.message", "Message"}
		if c.New && len(c.Args) == 1 || isMessage && len(c.Args) > 0 {
			v = c.Args[0]
		}
	}
	if text, ok := textOf(v); ok {
		return text, true
	}
	return bytesOf(v)
}

// textOf returns the contents of a str of either Python version.
func textOf(v any) (string, bool) {
	switch v := v.(type) {
	case string:
		return v, true
	case Str:
		return string(v), true
	}
	return "", false
}

// bytesOf returns the contents of a byte string of either Python version.
func bytesOf(v any) (string, bool) {
	switch v := v.(type) {
	case Bytes:
		return string(v), true
	case Str:
		return string(v), true
	}
	return "", false
}

// mayNest reports false for the common types that contain no other values.
func mayNest(v any) bool {
	switch v.(type) {
	case string, Class, Str, Bytes, int64:
		return false
	}
	return true
}

func (c Class) isBuiltin(name string) bool {
	return c.Name == name && (c.Module == "builtins" || c.Module == "__builtin__")
}

func (c Class) isCopyreg(name string) bool {
	return c.Name == name && (c.Module == "copyreg" || c.Module == "copy_reg")
}

// members returns the members of v if it is a call of the named set type, and otherwise nil.
func (v *Instance) members(name string) *List {
	if class, _ := v.Callable.(Class); !class.isBuiltin(name) || len(v.Args) != 1 {
		return nil
	}
	list, _ := v.Args[0].(*List)
	return list
}

// appendPairs appends items, which alternate between keys and values.
func appendPairs(pairs []Pair, items []any) []Pair {
	if pairs == nil && len(items) > 0 {
		pairs = make([]Pair, 0, len(items)/2)
	}
	for i := 0; i+1 < len(items); i += 2 {
		pairs = append(pairs, Pair{items[i], items[i+1]})
	}
	return pairs
}
