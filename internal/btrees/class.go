package btrees

import (
	"errors"
	"math"
	"strings"
)

// shape is what a class is, whatever its keys and values are.
type shape uint8

const (
	bucketOfPairs shape = iota + 1
	set
	tree
	treeSet
	length
)

// class is one of BTrees' classes: comparable, so that records can be compared by it.
type class struct {
	shape       shape
	key, value  byte // the letters of the module's name; of sets the value has no meaning
	description string
}

// modules are the prefixes of the modules BTrees.??BTree: key type, value type. O is an
// object, I a 32-bit and L a 64-bit integer, U and Q are the same without a sign, F is a
// 32-bit float, and fs maps 2 bytes to 6.
const modules = " OO OI OL OU OQ IO II IF IU LO LL LF LQ UO UU UF UI QO QQ QF QL fs "

// classOf returns the class with this name; false for all that are not BTrees' own.
func classOf(module, name string) (class, bool) {
	module, ok := strings.CutPrefix(module, "BTrees.")
	if !ok {
		return class{}, false
	}
	if module == "Length" && name == "Length" {
		return class{shape: length, description: name}, true
	}
	module = strings.TrimPrefix(module, "_") // where the C code is
	prefix, ok := strings.CutSuffix(module, "BTree")
	if !ok || len(prefix) != 2 || !strings.Contains(modules, " "+prefix+" ") {
		return class{}, false
	}
	c := class{key: prefix[0], value: prefix[1], description: name}
	switch name {
	case prefix + "Bucket":
		c.shape = bucketOfPairs
	case prefix + "Set":
		c.shape = set
	case prefix + "BTree":
		c.shape = tree
	case prefix + "TreeSet":
		c.shape = treeSet
	default:
		return class{}, false
	}
	return c, true
}

func (c class) isSet() bool { return c.shape == set || c.shape == treeSet }

// bucket is the state of a bucket or a set.
type bucket struct {
	keys, values []*value // no values in sets
	next         *value   // the reference to its neighbour, nil if it is the last one
	at           int      // the next key that is to be merged
}

func (b *bucket) done() bool  { return b.at >= len(b.keys) }
func (b *bucket) key() *value { return b.keys[b.at] }

// bucketOf reads (items,) or (items, next), where a bucket's items are keys and values by
// turns. None is an empty one.
func (c class) bucketOf(state *value) (*bucket, error) {
	b := &bucket{}
	if state.kind == kindNone && (c.shape == tree || c.shape == treeSet) {
		return b, nil
	}
	if state.kind != kindTuple || len(state.items) < 1 || len(state.items) > 2 || state.items[0].kind != kindTuple {
		return nil, errors.New("invalid bucket state")
	}
	if len(state.items) == 2 {
		if b.next = state.items[1]; !b.next.isStrongReference() {
			return nil, errors.New("the next bucket is not a reference")
		}
	}
	items := state.items[0].items
	if c.isSet() {
		b.keys = items
	} else {
		if len(items)%2 != 0 {
			return nil, errors.New("key has no value")
		}
		for i := 0; i < len(items); i += 2 {
			b.keys, b.values = append(b.keys, items[i]), append(b.values, items[i+1])
		}
	}
	for _, k := range b.keys {
		if !isOfType(c.key, k) {
			return nil, errors.New("key type does not match the bucket")
		}
	}
	for _, v := range b.values {
		if !isOfType(c.value, v) {
			return nil, errors.New("value type does not match the bucket")
		}
	}
	return b, nil
}

// isOfType tells whether BTrees would write v for a key or value of this type. Else its C
// code would change it, or refuse it.
func isOfType(letter byte, v *value) bool {
	switch letter {
	case 'O':
		return true
	case 'I':
		return v.kind == kindInt && v.big == nil && v.int >= math.MinInt32 && v.int <= math.MaxInt32
	case 'U':
		return v.kind == kindInt && v.big == nil && v.int >= 0 && v.int <= math.MaxUint32
	case 'L':
		return v.kind == kindInt && v.big == nil
	case 'Q':
		return v.kind == kindInt && (v.big == nil && v.int >= 0 || v.big != nil && v.big.IsUint64())
	case 'F':
		return v.kind == kindFloat && float64(float32(v.float)) == v.float // not so NaN
	case 'f':
		return (v.kind == kindBytes || v.kind == kindString) && len(v.text) == 2
	case 's':
		return (v.kind == kindBytes || v.kind == kindString) && len(v.text) == 6
	}
	return false
}
