package zodb

import (
	"strings"

	"github.com/zeoraid/raidstorage/internal/format/btrees"
)

// node is one record of a tree: an inner node or a leaf. A tree with a single bucket stores that
// bucket in its own record, and is a leaf.
type node struct {
	// items has the keys of a set, or alternates between keys and values. In an inner node, it has
	// the children, and between them the keys that separate them.
	items Tuple
	link  any // the first bucket below an inner node, the bucket after a leaf, or nil
	inner bool
	set   bool
}

// node interprets the state of o. It fails if o has another class, or a malformed state.
func (o *Object) node() (n node, ok bool) {
	isTree, isSet, ok := btrees.Container(o.Class.Module, o.Class.Name)
	if !ok {
		return n, false
	}
	return o.nodeAs(isTree, isSet)
}

// likelyNode is like node, but also recognizes a subclass by the form of its state. Within one record,
// only the name of the class or an odd number of items distinguishes a set from a mapping.
func (o *Object) likelyNode() (node, bool) {
	if _, isTuple := o.State.(Tuple); !isTuple || strings.HasPrefix(o.Class.Module, "BTrees.") {
		return o.node()
	}
	isSet := strings.HasSuffix(o.Class.Name, "Set")
	n, ok := o.nodeAs(true, true)
	if !ok && (isSet || strings.HasSuffix(o.Class.Name, "Bucket")) {
		n, ok = o.nodeAs(false, true)
	}
	if ok && n.link != nil {
		bucket, _ := n.link.(Ref)
		ok = strings.HasSuffix(bucket.Class.Name, "Bucket") || strings.HasSuffix(bucket.Class.Name, "Set")
	}
	n.set = isSet || len(n.items)%2 == 1
	return n, ok
}

func (o *Object) nodeAs(isTree, isSet bool) (node, bool) {
	if isTree && o.State == nil {
		return node{set: isSet}, true
	}
	s, ok := btrees.Unpack(o.State, isTree, isSet, func(v any) ([]any, bool) {
		items, ok := v.(Tuple)
		return items, ok
	})
	return node{items: s.Items, link: s.Link, inner: s.Inner, set: isSet}, ok
}

// Entries returns the entries in the record of a Bucket or Set, or of a BTree or TreeSet that fits
// in one record. The values of a set are nil. It reports false for any other object; [OpenTree]
// reads trees of any size.
func (o *Object) Entries() ([]Pair, bool) {
	n, ok := o.node()
	if !ok || n.inner {
		return nil, false
	}
	return n.pairs(nil), true
}

// pairs returns the entries of a leaf. Those of a set get the value member.
func (n node) pairs(member any) []Pair {
	pairs := make([]Pair, n.keys())
	for i := range pairs {
		pairs[i] = n.entry(i)
		if n.set {
			pairs[i].Value = member
		}
	}
	return pairs
}

// keys returns the number of keys.
func (n node) keys() int {
	if n.set && !n.inner {
		return len(n.items)
	}
	return len(n.items) / 2
}

// entry returns key i, with its value if it has one.
func (n node) entry(i int) Pair {
	switch {
	case n.inner:
		return Pair{Key: n.items[2*i+1]}
	case n.set:
		return Pair{Key: n.items[i]}
	}
	return Pair{n.items[2*i], n.items[2*i+1]}
}

// search returns the child in which key belongs, or in a leaf the first entry that is not below key.
func (n node) search(key any) (i int, found bool, err error) {
	low, high := 0, n.keys()
	for low < high {
		middle := low + (high-low)/2
		switch c, err := compareKeys(key, n.entry(middle).Key); {
		case err != nil:
			return 0, false, err
		case c == 0 && !n.inner:
			return middle, true, nil
		case c < 0:
			high = middle
		default:
			low = middle + 1
		}
	}
	return low, false, nil
}
