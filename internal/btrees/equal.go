package btrees

import (
	"bytes"
	"errors"
	"hash/maphash"
	"math"
	"math/big"
	"slices"
)

// change is how a value differs from its old revision. A value that is wrongly taken as unchanged
// is lost in the merge, so every doubt counts as a change.
type change uint8

const (
	unchanged change = iota
	// restated values are equal in Python, and a client may produce one just by loading and saving
	// the record: a dict has another order, or a Python 2 str has become unicode.
	restated
	changed
)

// comparison compares two values by the structure of their pickles. It is stricter than Python's
// ==: 1, 1.0 and True differ, as do 0.0 and -0.0. It does not depend on a class's __eq__, so NaN and
// instances equal their own copies.
type comparison struct {
	seed     maphash.Seed
	restated bool
	// The mutable objects that have been paired. Both values must share their parts alike.
	forward, backward map[*value]*value
	// unsure is set if a reference was exchanged. Python refuses such a merge.
	unsure bool
}

// changeOf compares the value b with its old revision a. The seed must be the same for all
// comparisons of a value, which caches its hash.
func changeOf(seed maphash.Seed, a, b *value) (change, error) {
	c := comparison{seed: seed}
	switch {
	case (a.kind == kindNone) != (b.kind == kindNone): // BTrees compares None with anything
		return changed, nil
	case c.equal(a, b, false):
		if c.restated {
			return restated, nil
		}
		return unchanged, nil
	case c.unsure:
		return changed, errors.New("a reference was replaced, and persistent objects cannot be compared reliably")
	}
	return changed, nil
}

// equal reports whether a and b have the same structure. If ordered is set, they are parts of an
// instance, whose class may depend on the order of a dict.
func (c *comparison) equal(a, b *value, ordered bool) bool {
	switch {
	case a.kind == kindReference || b.kind == kindReference:
		c.unsure = a.kind != b.kind || !sameReference(a, b)
		return !c.unsure
	case a.kind == kindText && b.kind == kindString || a.kind == kindString && b.kind == kindText:
		c.restated = true
		return isASCII(a.text) && bytes.Equal(a.text, b.text)
	case a.kind != b.kind:
		return false
	}
	switch a.kind {
	case kindTuple:
		return c.inOrder(a.items, b.items, ordered)
	case kindList, kindDict, kindInstance:
		if c.forward[a] != nil || c.backward[b] != nil {
			return c.forward[a] == b
		}
		if c.forward == nil {
			c.forward, c.backward = make(map[*value]*value), make(map[*value]*value)
		}
		c.forward[a], c.backward[b] = b, a
		return c.equalContents(a, b, ordered)
	case kindUpdate:
		if a.op != b.op {
			return false
		}
		// The order of attributes has no meaning, but that of a dict in an attribute may.
		if x, y := a.attributes(), b.attributes(); x != nil && y != nil {
			return c.inAnyOrder(x, y, 2, true)
		}
		return c.inOrder(a.items, b.items, true)
	case kindInt:
		return a.big == nil && b.big == nil && a.int == b.int || a.big != nil && b.big != nil && a.big.Cmp(b.big) == 0
	}
	return a.int == b.int && bytes.Equal(a.text, b.text) // the text of a float is its bits
}

// equalContents compares two lists, dicts or instances.
func (c *comparison) equalContents(a, b *value, ordered bool) bool {
	switch {
	case a.kind == kindDict && !ordered:
		return c.inAnyOrder(a, b, 2, false)
	case a.kind != kindInstance:
		return c.inOrder(a.items, b.items, ordered)
	}
	if x, y := a.members(), b.members(); x != nil && y != nil {
		return bytes.Equal(a.items[0].text, b.items[0].text) && c.inAnyOrder(x, y, 1, ordered)
	}
	return a.op == b.op && c.inOrder(a.items, b.items, true)
}

// inOrder compares the common items before the lengths, so that it meets an exchanged reference
// whenever Python does.
func (c *comparison) inOrder(a, b []*value, ordered bool) bool {
	for i := range min(len(a), len(b)) {
		if !c.equal(a[i], b[i], ordered) {
			return false
		}
	}
	return len(a) == len(b)
}

// inAnyOrder compares the members of two sets (width 1), or the items of two dicts (width 2).
func (c *comparison) inAnyOrder(a, b *value, width int, ordered bool) bool {
	if len(a.items) != len(b.items) {
		return false
	}
	inPlace := true
	for i := 0; i < len(a.items) && inPlace; i += width {
		inPlace = c.hash(a.items[i]) == c.hash(b.items[i])
	}
	if inPlace {
		return c.inOrder(a.items, b.items, ordered)
	}
	// Each key of b pairs once. A key that a pickle repeats leaves another without a partner, which
	// is right: the order decides which of its values is kept.
	at := make(map[uint64]int, len(b.items)/width)
	for j := 0; j < len(b.items); j += width {
		at[c.hash(b.items[j])] = j
	}
	for i := 0; i < len(a.items); i += width {
		h := c.hash(a.items[i])
		j, ok := at[h]
		if !ok || !c.inOrder(a.items[i:i+width], b.items[j:j+width], ordered) {
			return false
		}
		delete(at, h)
	}
	c.restated = c.restated || width == 2
	return true
}

// hash returns the same number for keys that are equal here or in Python, such as 1, 1.0 and True.
// It only selects the keys to compare, so a collision makes a value count as changed.
func (c *comparison) hash(v *value) uint64 {
	if v.hash != 0 {
		return v.hash
	}
	var h uint64
	if oid, ok := v.oid(); ok {
		h = maphash.Comparable(c.seed, [2]uint64{uint64(kindReference), uint64(oid)})
	} else if members := v.members(); members != nil {
		for _, item := range members.items {
			h += c.hash(item)
		}
		h = maphash.Comparable(c.seed, [2]uint64{uint64(kindInstance), h})
	} else {
		h = c.hashScalar(v)
		for _, item := range v.items {
			h = maphash.Comparable(c.seed, [2]uint64{h, c.hash(item)})
		}
	}
	v.hash = max(h, 1)
	return v.hash
}

func (c *comparison) hashScalar(v *value) uint64 {
	n, large := v.int, v.big
	switch {
	case v.kind == kindFloat && v.float == math.Trunc(v.float) && !math.IsInf(v.float, 0):
		if large, _ = big.NewFloat(v.float).Int(nil); large.IsInt64() {
			n, large = large.Int64(), nil
		}
	case slices.Contains([]kind{kindFloat, kindText, kindBytes, kindString, kindGlobal}, v.kind):
		return maphash.Bytes(c.seed, v.text)
	case v.kind != kindInt && v.kind != kindBool:
		return uint64(v.kind)
	}
	if large != nil {
		return maphash.Bytes(c.seed, large.Bytes()) + uint64(large.Sign())
	}
	return maphash.Comparable(c.seed, n)
}
