package btrees

import (
	"bytes"
	"hash/maphash"
	"math"
	"math/big"
	"slices"
)

// comparison compares two values by the structure of their pickles. A value that is wrongly taken as
// unchanged is lost in the merge, so it is stricter than Python's ==: 1, 1.0 and True differ, as do
// 0.0 and -0.0, and dicts or attributes in another order. It does not depend on a class's __eq__, so
// NaN and instances equal their own copies. It ignores only what a program cannot choose: the
// encoding, the identity of strings and tuples, and the order of a set.
// In a database that only Python 2 uses, it also ignores the order of a dict.
type comparison struct {
	rules
	// The mutable objects that have been paired. Both values must share their parts alike.
	forward, backward map[*value]*value
	// unsure is set if a reference was exchanged. Python refuses such a merge.
	unsure bool
}

// equal reports whether a and b have the same structure.
func (c *comparison) equal(a, b *value) bool {
	switch {
	case a.kind == kindReference || b.kind == kindReference:
		c.unsure = a.kind != b.kind || !sameReference(a, b)
		return !c.unsure && sameClassHint(a, b)
	case a.kind != b.kind:
		return false
	}
	switch a.kind {
	case kindTuple, kindUpdate:
		return a.op == b.op && c.inOrder(a.items, b.items)
	case kindList, kindDict, kindInstance:
		if c.forward[a] != nil || c.backward[b] != nil {
			return c.forward[a] == b
		}
		if c.forward == nil {
			c.forward, c.backward = make(map[*value]*value), make(map[*value]*value)
		}
		c.forward[a], c.backward[b] = b, a
		return c.equalContents(a, b)
	case kindInt:
		return a.big == nil && b.big == nil && a.int == b.int || a.big != nil && b.big != nil && a.big.Cmp(b.big) == 0
	}
	return a.int == b.int && bytes.Equal(a.text, b.text) // the text of a float is its bits
}

// equalContents compares two lists, dicts or instances.
func (c *comparison) equalContents(a, b *value) bool {
	if a.kind == kindDict && c.python2 {
		return c.inAnyOrder(a.items, b.items, 2)
	}
	if x, y := a.members(), b.members(); x != nil && y != nil {
		return bytes.Equal(a.items[0].text, b.items[0].text) && c.inAnyOrder(x.items, y.items, 1)
	}
	return a.op == b.op && c.inOrder(a.items, b.items)
}

// inOrder compares the common items before the lengths, so that it meets an exchanged reference
// whenever Python does.
func (c *comparison) inOrder(a, b []*value) bool {
	for i := range min(len(a), len(b)) {
		if !c.equal(a[i], b[i]) {
			return false
		}
	}
	return len(a) == len(b)
}

// inAnyOrder compares the members of two sets (width 1), or the items of two dicts (width 2).
func (c *comparison) inAnyOrder(a, b []*value, width int) bool {
	if len(a) != len(b) {
		return false
	}
	inPlace := true
	for i := 0; i < len(a) && inPlace; i += width {
		inPlace = c.hash(a[i]) == c.hash(b[i])
	}
	if inPlace {
		return c.inOrder(a, b)
	}
	// Each key of b pairs once. A key that a pickle repeats leaves another without a partner, which
	// is right: the order decides which of its values is kept.
	at := make(map[uint64]int, len(b)/width)
	for j := 0; j < len(b); j += width {
		at[c.hash(b[j])] = j
	}
	for i := 0; i < len(a); i += width {
		h := c.hash(a[i])
		j, ok := at[h]
		if !ok || !c.inOrder(a[i:i+width], b[j:j+width]) {
			return false
		}
		delete(at, h)
	}
	return true
}

// distinct reports whether a and b are certainly unequal in Python.
func (r rules) distinct(a, b *value) bool {
	either := func(kinds ...kind) bool { return slices.Contains(kinds, a.kind) || slices.Contains(kinds, b.kind) }
	switch {
	case either(kindNone):
		return a.kind != b.kind
	case either(kindInstance, kindReference, kindGlobal): // their classes decide, and a class can have two names
		return false
	case !either(kindTuple, kindList, kindDict):
		return r.hash(a) != r.hash(b)
	case a.kind != b.kind || len(a.items) != len(b.items):
		return true
	case a.kind == kindDict:
		return false
	}
	for i := range a.items {
		if r.distinct(a.items[i], b.items[i]) {
			return true
		}
	}
	return false
}

// hash returns the same number for keys that are equal here or in Python, such as 1, 1.0 and True.
// It only selects the keys to compare, so a collision makes a value count as changed.
func (r rules) hash(v *value) uint64 {
	if v.hash != 0 {
		return v.hash
	}
	var h uint64
	if oid, ok := v.oid(); ok {
		h = maphash.Comparable(r.seed, [2]uint64{uint64(kindReference), uint64(oid)})
	} else if members := v.members(); members != nil {
		for _, item := range members.items {
			h += r.hash(item)
		}
		h = maphash.Comparable(r.seed, [2]uint64{uint64(kindInstance), h})
	} else {
		h = r.hashScalar(v)
		for _, item := range v.items {
			h = maphash.Comparable(r.seed, [2]uint64{h, r.hash(item)})
		}
	}
	v.hash = max(h, 1)
	return v.hash
}

func (r rules) hashScalar(v *value) uint64 {
	n, large := v.int, v.big
	switch {
	case v.kind == kindFloat && v.float == math.Trunc(v.float) && !math.IsInf(v.float, 0):
		if large, _ = big.NewFloat(v.float).Int(nil); large.IsInt64() {
			n, large = large.Int64(), nil
		}
	case slices.Contains([]kind{kindFloat, kindText, kindBytes, kindString, kindGlobal}, v.kind):
		return maphash.Bytes(r.seed, v.text)
	case v.kind != kindInt && v.kind != kindBool:
		return uint64(v.kind)
	}
	if large != nil {
		return maphash.Bytes(r.seed, large.Bytes()) + uint64(large.Sign())
	}
	return maphash.Comparable(r.seed, n)
}
