package btrees

import (
	"errors"
	"math"
	"slices"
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
	return c.isTree(), c.isSet(), ok && c.shape != length
}

func (c class) isTree() bool { return c.shape == tree || c.shape == treeSet }
func (c class) isSet() bool  { return c.shape == set || c.shape == treeSet }

// bucket is the state of a bucket or a set.
type bucket struct {
	keys, values []*value // values is nil for a set
	next         *value   // reference to the next bucket, or nil
	at           int      // index of the next key to merge
}

func (b *bucket) done() bool  { return b.at >= len(b.keys) }
func (b *bucket) key() *value { return b.keys[b.at] }

// unpack interprets the state of a node of class c.
func (c class) unpack(state *value) (State[*value], bool) {
	if c.isTree() && state.kind == kindNone {
		return State[*value]{}, true
	}
	return Unpack(state, c.isTree(), c.isSet(), func(v *value) ([]*value, bool) { return v.items, v.kind == kindTuple })
}

// bucketOf decodes the state of a bucket or set, or of a tree that has at most one.
func (c class) bucketOf(state *value) (*bucket, error) {
	s, ok := c.unpack(state)
	switch {
	case s.Inner:
		return nil, conflictTree
	case !ok:
		return nil, errMalformed
	case s.Link != nil && !s.Link.isStrongReference():
		return nil, errors.New("the next bucket is not a reference")
	}
	b := &bucket{next: s.Link}
	if c.isSet() {
		b.keys = s.Items
	} else {
		for pair := range slices.Chunk(s.Items, 2) {
			b.keys, b.values = append(b.keys, pair[0]), append(b.values, pair[1])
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
