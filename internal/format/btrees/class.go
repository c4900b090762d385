package btrees

import (
	"errors"
	"math"
	"strings"
)

// shape is the kind of container, regardless of key and value types.
type shape uint8

const (
	bucketOfPairs shape = iota + 1
	set
	tree
	treeSet
	length
)

// class is a BTrees class. It is comparable.
type class struct {
	shape       shape
	key, value  byte // the letters of the module's name; sets ignore value
	description string
}

// modules lists the prefixes of the modules BTrees.??BTree: the key type and the value type. O is
// an object, I and L are 32-bit and 64-bit integers, U and Q their unsigned forms, and F is a
// 32-bit float. fs maps 2 bytes to 6.
const modules = " OO OI OL OU OQ IO II IF IU LO LL LF LQ UO UU UF UI QO QQ QF QL fs "

// classOf returns the named class, or false if it is not part of BTrees.
func classOf(module, name string) (class, bool) {
	module, ok := strings.CutPrefix(module, "BTrees.")
	if !ok {
		return class{}, false
	}
	if module == "Length" && name == "Length" {
		return class{shape: length, description: name}, true
	}
	module = strings.TrimPrefix(module, "_") // the C implementation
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

// Container reports whether the named class is a BTree, TreeSet, Bucket or Set, and which of them.
func Container(module, name string) (isTree, isSet, ok bool) {
	c, ok := classOf(module, name)
	return c.shape == tree || c.shape == treeSet, c.isSet(), ok && c.shape != length
}

func (c class) isSet() bool { return c.shape == set || c.shape == treeSet }

// bucket is the state of a bucket or a set.
type bucket struct {
	keys, values []*value // values is nil for a set
	next         *value   // reference to the next bucket, or nil
	at           int      // index of the next key to merge
}

func (b *bucket) done() bool  { return b.at >= len(b.keys) }
func (b *bucket) key() *value { return b.keys[b.at] }

// bucketOf decodes the state (items,) or (items, next). The items of a bucket alternate between
// keys and values. None is an empty tree.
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

// isOfType reports whether BTrees could have written v as a key or value of the given type. Its C
// code would convert or reject any other value.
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
		return v.kind == kindFloat && float64(float32(v.float)) == v.float // false for NaN
	case 'f':
		return (v.kind == kindBytes || v.kind == kindString) && len(v.text) == 2
	case 's':
		return (v.kind == kindBytes || v.kind == kindString) && len(v.text) == 6
	}
	return false
}
