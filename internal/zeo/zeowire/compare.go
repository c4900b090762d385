package zeowire

import (
	"bytes"
	"math"
	"math/big"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage/internal/format/pickle"
)

// EqualInPython reports whether v == w is true in Python. Unlike [Value.Equal], it compares numbers by
// value, ignores the order of dicts and sets, and matches a Prefix in w against a path in v. Other objects,
// such as dates and decimals, are equal only if their pickles are.
func (v Value) EqualInPython(w Value) bool {
	if x, ok := v.number(); ok {
		y, ok := w.number()
		return ok && x != nil && y != nil && x.Cmp(y) == 0
	}
	if x, ok := v.members(); ok {
		y, ok := w.members()
		return ok && isSubset(x, y) && isSubset(y, x)
	}
	x, isBinary := v.binary()
	y, bothBinary := w.binary()
	switch {
	case isBinary && bothBinary:
		return bytes.Equal(x, y)
	case w.kind == KindPrefix:
		return (v.kind == KindText || v.kind == KindBytes) && hasPathPrefix(string(v.data), string(w.data))
	case v.kind == KindDict && w.kind == KindDict:
		return len(v.items) == len(w.items) && v.hasItems(w)
	case v.kind == w.kind && (v.kind == KindTuple || v.kind == KindList):
		return slices.EqualFunc(v.items, w.items, Value.EqualInPython)
	}
	return v.Equal(w)
}

// Lookup is like [Value.Get] for a key of any type, which it compares as Python does.
func (v Value) Lookup(key Value) (Value, bool) {
	pairs, _ := v.Pairs()
	for i := len(pairs) - 2; i >= 0; i -= 2 {
		if pairs[i].EqualInPython(key) {
			return pairs[i+1], true
		}
	}
	return Value{}, false
}

// hasItems reports whether the dict v has all items of the dict w.
func (v Value) hasItems(w Value) bool {
	for item := range slices.Chunk(w.items, 2) {
		if have, ok := v.Lookup(item[0]); !ok || !have.EqualInPython(item[1]) {
			return false
		}
	}
	return true
}

// number returns the exact value of a bool, an int or a float. It is nil for NaN, which equals nothing.
func (v Value) number() (*big.Float, bool) {
	switch v.kind {
	case KindBool, KindInt:
		return new(big.Float).SetInt64(int64(v.num)), true
	case KindBig:
		return new(big.Float).SetInt(pickle.BigInt(v.data)), true
	case KindFloat:
		if f := math.Float64frombits(v.num); !math.IsNaN(f) {
			return big.NewFloat(f), true
		}
		return nil, true
	}
	return nil, false
}

// Approximate is like [Value.Float], but also accepts an int of any size.
func (v Value) Approximate() (float64, bool) {
	if v.kind != KindBig {
		return v.Float()
	}
	f, _ := pickle.BigInt(v.data).Float64()
	return f, true
}

// argumentOf returns the constructor's only argument if v is an object of one of the classes.
func (v Value) argumentOf(classes ...string) (Value, bool) {
	if v.kind != KindObject || !slices.Contains(classes, string(v.data)) || len(v.items[0].items) != 1 {
		return Value{}, false
	}
	return v.items[0].items[0], true
}

// members returns the members of a set or a frozenset.
func (v Value) members() ([]Value, bool) {
	list, _ := v.argumentOf("builtins.set", "builtins.frozenset")
	return list.Items()
}

// binary returns the contents of bytes or a bytearray.
func (v Value) binary() ([]byte, bool) {
	if contents, ok := v.argumentOf("builtins.bytearray"); ok {
		return contents.Bytes()
	}
	return v.Bytes()
}

func isSubset(part, whole []Value) bool {
	return !slices.ContainsFunc(part, func(v Value) bool { return !slices.ContainsFunc(whole, v.EqualInPython) })
}

// hasPathPrefix implements ZopeUndo's Prefix.__eq__: the segments of prefix must be the first segments
// of the path in text. The last segment of that path may end with a space and a user name.
func hasPathPrefix(text, prefix string) bool {
	path, want := strings.Split(text, "/"), strings.Split(prefix, "/")
	last := path[len(path)-1]
	if i := strings.LastIndexByte(last, ' '); i >= 0 {
		path[len(path)-1] = last[:i]
	}
	return len(path) >= len(want) && slices.Equal(path[:len(want)], want)
}
