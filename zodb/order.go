package zodb

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"math/big"
	"slices"
	"strings"
)

var errUnordered = errors.New("cannot order")

// compareKeys orders two keys as BTrees does, with None first.
func compareKeys(key, stored any) (int, error) {
	switch {
	case key == nil && stored != nil:
		return -1, nil
	case key != nil && stored == nil:
		return 1, nil
	}
	n, certain := order(key, stored)
	if !certain {
		return 0, fmt.Errorf("%w a key of type %T and a stored key of type %T", errUnordered, key, stored)
	}
	return n, nil
}

// sameKey reports whether a caller's key selects a stored one, even if they have no known order.
func sameKey(key, stored any) bool {
	switch stored := stored.(type) {
	case *Instance:
		if instance, ok := key.(*Instance); ok && instance != nil {
			return newComparer().Equal(instance, stored)
		}
		want, isText := Text(key)
		text, ok := Text(stored)
		return isText && ok && text == want
	case Tuple:
		parts, ok := key.(Tuple)
		return ok && slices.EqualFunc(parts, stored, sameKey)
	}
	if instance, ok := key.(*Instance); ok {
		if key, ok = Text(instance); !ok {
			return false
		}
	}
	n, certain := order(key, stored)
	return certain && n == 0
}

// isKey reports whether a stored key could have the type of key.
func isKey(key any) bool {
	switch key := key.(type) {
	case nil, bool, int, int64, *big.Int, float64, string, Bytes, Str, Class, Ref, *Instance:
		return true
	case Tuple:
		return !slices.ContainsFunc(key, func(part any) bool { return !isKey(part) })
	}
	return false
}

// order compares like Python's < and ==. The result is uncertain if it depends on a class's code or
// on the version of Python. Unlike a merge in package btrees, it compares a caller's key with a
// stored one, so a string can stand for the Str with the same bytes.
func order(a, b any) (n int, certain bool) {
	if x, ok := textOf(a); ok {
		if y, ok := textOf(b); ok {
			return strings.Compare(x, y), true // UTF-8 sorts by code point
		}
	}
	if x, ok := bytesOf(a); ok {
		y, ok := bytesOf(b)
		return strings.Compare(x, y), ok
	}
	switch x := a.(type) {
	case nil, Class:
		return 0, a == b
	case Ref:
		y, ok := b.(Ref)
		x.Class = y.Class // only a hint
		return 0, ok && x == y
	case Tuple:
		if y, ok := b.(Tuple); ok {
			return orderTuples(x, y)
		}
	case int:
		return order(int64(x), b)
	case int64:
		if y, ok := b.(int64); ok {
			return cmp.Compare(x, y), true
		}
	}
	if x, y := exactNumber(a), exactNumber(b); x != nil && y != nil {
		return x.Cmp(y), true
	}
	return 0, false
}

func orderTuples(a, b Tuple) (n int, certain bool) {
	for i := range min(len(a), len(b)) {
		if n, certain := order(a[i], b[i]); n != 0 || !certain {
			return n, certain
		}
	}
	return cmp.Compare(len(a), len(b)), true
}

// exactNumber converts v without rounding. It returns nil if v is not a number.
func exactNumber(v any) *big.Float {
	switch v := v.(type) {
	case bool:
		if v {
			return big.NewFloat(1)
		}
		return big.NewFloat(0)
	case int64:
		return new(big.Float).SetInt64(v)
	case *big.Int:
		return new(big.Float).SetInt(v)
	case float64:
		if !math.IsNaN(v) {
			return big.NewFloat(v)
		}
	}
	return nil
}
