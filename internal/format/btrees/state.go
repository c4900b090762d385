package btrees

import "errors"

var errMalformed = errors.New("the state of the node is malformed")

// State is the state of one record of a tree. V is the type in which an unpickler represents values.
type State[V any] struct {
	// Items has the keys of a set, or alternates between keys and values. In an inner node, it has
	// the children, and between them the keys that separate them.
	Items []V
	Link  V    // the first bucket below an inner node, the bucket after a leaf, or the zero V
	Inner bool // a tree that holds its only bucket in its own record is a leaf
}

// Unpack interprets the state of a Bucket or Set, or of a BTree or TreeSet that is not empty. That of an empty
// one is None. tuple returns the items of a value, and whether it is a tuple. If the state is malformed, Unpack
// reports false, and only Inner is valid.
//
//	a bucket or set           (items,) or (items, next)
//	a tree with one bucket    ((bucket's state,),)
//	an inner node             (items, first bucket)
func Unpack[V any](state V, isTree, isSet bool, tuple func(V) ([]V, bool)) (s State[V], ok bool) {
	parts, ok := tuple(state)
	s.Inner = ok && isTree && len(parts) == 2
	if isTree && !s.Inner {
		for range 2 {
			if !ok || len(parts) != 1 {
				return s, false
			}
			parts, ok = tuple(parts[0])
		}
	}
	if !ok || len(parts) < 1 || len(parts) > 2 {
		return s, false
	}
	if len(parts) == 2 {
		s.Link = parts[1]
	}
	s.Items, ok = tuple(parts[0])
	if s.Inner {
		return s, ok && len(s.Items)%2 == 1
	}
	return s, ok && (isSet || len(s.Items)%2 == 0)
}
