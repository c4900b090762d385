package btrees

import (
	"bytes"
	"cmp"
	"math/big"
	"slices"
	"strconv"
	"unicode/utf8"

	"github.com/zeoraid/raidstorage/internal/format/pickle"
	"github.com/zeoraid/raidstorage/storage"
)

// kind is the Python type of a value.
type kind uint8

const (
	kindNone      kind = iota
	kindBool           // int is 0 or 1
	kindInt            // int, or big
	kindFloat          // float
	kindText           // unicode: text, in UTF-8
	kindBytes          // bytes: text
	kindString         // a Python 2 str: text; Python 3 reads it as unicode if it is ASCII
	kindTuple          // items
	kindList           // items
	kindGlobal         // a class: text is module and name, with a newline between
	kindReference      // a persistent reference: items holds the id
	kindDict           // items alternates between keys and values
	kindInstance       // items: the operands of op, which creates it, and then its updates
	kindUpdate         // items: the operands of op, which adds state or items to an instance
)

// value is a value in a pickle. Values form no cycles.
type value struct {
	kind   kind
	op     byte
	closed bool   // it is in use and must not change
	shared bool   // the pickle refers to it again
	global bool   // it contains a global, other than in a reference
	hash   uint64 // cached by a comparison, or 0
	depth  int16  // depth of nesting
	size   int    // bytes with shared values expanded
	raw    []byte
	text   []byte
	int    int64
	big    *big.Int // an int beyond 64 bits, or nil
	float  float64
	items  []*value
	origin *value // the same mutable object in the old record, if a merge has found it unchanged
}

func tupleOf(items ...*value) *value { return &value{kind: kindTuple, items: items} }

// intOf returns an int value. Like Python 2, it encodes numbers beyond 32 bits in decimal, which
// both versions read as an int in every protocol.
func intOf(n *big.Int) *value {
	v := &value{kind: kindInt}
	if !n.IsInt64() {
		v.big = n
		v.raw = append(append([]byte{pickle.Long}, n.String()...), "L\n"...)
		return v
	}
	v.int = n.Int64()
	if int64(int32(v.int)) == v.int {
		u := uint32(v.int)
		v.raw = []byte{pickle.BinInt, byte(u), byte(u >> 8), byte(u >> 16), byte(u >> 24)}
	} else {
		v.raw = append(strconv.AppendInt([]byte{pickle.Int}, v.int, 10), '\n')
	}
	return v
}

func (v *value) number() *big.Int {
	if v.big != nil {
		return v.big
	}
	return big.NewInt(v.int)
}

// members returns the list of members if v is a set or a frozenset, and otherwise nil.
func (v *value) members() *value {
	if v.kind != kindInstance || v.op != pickle.Reduce || len(v.items) != 2 || v.items[0].kind != kindGlobal {
		return nil
	}
	switch string(v.items[0].text) {
	case "builtins\nset", "builtins\nfrozenset", "__builtin__\nset", "__builtin__\nfrozenset":
		if args := v.items[1]; args.kind == kindTuple && len(args.items) == 1 && args.items[0].kind == kindList && !args.items[0].shared {
			return args.items[0]
		}
	}
	return nil
}

// compare orders two keys as the C code of BTrees does, with None first. It returns
// errIncomparable if the order is uncertain.
func compare(a, b *value) (int, error) {
	if a.kind == kindNone || b.kind == kindNone {
		return cmp.Compare(notNone(a), notNone(b)), nil
	}
	return order(a, b)
}

func notNone(v *value) int {
	if v.kind == kindNone {
		return 0
	}
	return 1
}

// order compares like Python's < and ==. It returns errIncomparable where Python 2 and 3 disagree,
// or where only one of them can compare the values.
func order(a, b *value) (int, error) {
	isNumber := func(v *value) bool { return v.kind == kindInt || v.kind == kindBool }
	switch {
	case isNumber(a) && isNumber(b):
		if a.big != nil || b.big != nil {
			return a.number().Cmp(b.number()), nil
		}
		return cmp.Compare(a.int, b.int), nil
	case a.kind == kindText && b.kind == kindString || a.kind == kindString && b.kind == kindText:
		if !isASCII(a.text) || !isASCII(b.text) {
			return 0, errIncomparable
		}
		return bytes.Compare(a.text, b.text), nil
	case a.kind != b.kind:
		return 0, errIncomparable
	}
	switch a.kind {
	case kindNone:
		return 0, nil
	case kindFloat:
		if a.float != a.float || b.float != b.float {
			return 0, errIncomparable
		}
		return cmp.Compare(a.float, b.float), nil
	case kindText, kindBytes, kindString: // UTF-8 sorts by code point
		return bytes.Compare(a.text, b.text), nil
	case kindTuple, kindList:
		for i := range min(len(a.items), len(b.items)) {
			if n, err := order(a.items[i], b.items[i]); n != 0 || err != nil {
				return n, err
			}
		}
		return cmp.Compare(len(a.items), len(b.items)), nil
	case kindReference:
		if sameReference(a, b) {
			return 0, nil
		}
	}
	return 0, errIncomparable // only their classes know how two objects compare
}

func isASCII(b []byte) bool {
	return !slices.ContainsFunc(b, func(c byte) bool { return c >= utf8.RuneSelf })
}

// oid returns the target of a strong reference within the database, whose persistent id is an oid
// or a pair of oid and class.
func (v *value) oid() (storage.OID, bool) {
	if v.kind != kindReference {
		return 0, false
	}
	id := v.items[0]
	if id.kind == kindTuple && len(id.items) == 2 {
		id = id.items[0]
	}
	if id.kind != kindBytes && id.kind != kindString {
		return 0, false
	}
	oid, err := storage.OIDFromBytes(id.text)
	return oid, err == nil
}

func (v *value) isStrongReference() bool {
	_, ok := v.oid()
	return ok
}

// sameReference reports whether two references certainly have the same target. Weak and
// cross-database references must be encoded identically.
func sameReference(a, b *value) bool {
	first, strong := a.oid()
	second, alsoStrong := b.oid()
	if strong && alsoStrong {
		return first == second
	}
	return strong == alsoStrong && identical(a, b)
}

// sameClassHint reports whether two references to one object name the same class for it. A
// migration stores a reference again just to change that class.
func sameClassHint(a, b *value) bool {
	x, y := a.items[0], b.items[0]
	if x.kind != kindTuple || y.kind != kindTuple {
		return (x.kind == kindTuple) == (y.kind == kindTuple)
	}
	return !a.isStrongReference() || identical(x.items[1], y.items[1])
}

func identical(a, b *value) bool {
	return a.kind == b.kind && a.op == b.op && bytes.Equal(a.raw, b.raw) && slices.EqualFunc(a.items, b.items, identical)
}
