package zodb

import (
	"cmp"
	"fmt"
	"math"
	"math/big"
	"strings"
)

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
		return 0, fmt.Errorf("cannot order a key of type %T and a stored key of type %T", key, stored)
	}
	return n, nil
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
