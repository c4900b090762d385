package show

import (
	"strconv"

	"github.com/zeoraid/raidstorage/internal/format/btrees"
	"github.com/zeoraid/raidstorage/zodb"
)

// entries returns the attributes of o, or its items if it is a mapping or holds keys of a BTree. The keys of a
// set have the value true. keyed is false if the state has another form. o may be nil.
func entries(o *zodb.Object) (pairs []zodb.Pair, keyed bool) {
	if o == nil || o.State == nil {
		return nil, true
	}
	if attributes, ok := o.State.(*zodb.Dict); ok {
		items, ok := wrapped(attributes).(*zodb.Dict)
		if ok && len(attributes.Pairs) == 1 {
			return items.Pairs, true
		}
		return attributes.Pairs, true
	}
	pairs, keyed = o.Entries()
	if _, isSet, _ := btrees.Container(o.Class.Module, o.Class.Name); isSet {
		for i := range pairs {
			pairs[i].Value = true
		}
	}
	return pairs, keyed
}

// wrapped returns the attribute in which a PersistentMapping or PersistentList keeps its items, or nil.
func wrapped(attributes *zodb.Dict) any {
	items, ok := find(attributes.Pairs, "data")
	if !ok {
		items, _ = find(attributes.Pairs, "_container")
	}
	return items
}

// firstBucket returns the first bucket of o, if o is a tree whose keys are in other records.
func firstBucket(o *zodb.Object) (zodb.Ref, bool) {
	isTree, _, _ := btrees.Container(o.Class.Module, o.Class.Name)
	first, ok := element(o.State, 1).(zodb.Ref)
	return first, ok && isTree
}

// element returns element i of value, or nil unless value is a tuple that has it.
func element(value any, i int) any {
	if tuple, _ := value.(zodb.Tuple); i < len(tuple) {
		return tuple[i]
	}
	return nil
}

// child returns the attribute, item or element of value that has a name. It stays within the record.
func child(value any, name string) (any, bool) {
	switch v := value.(type) {
	case *zodb.Object:
		pairs, keyed := entries(v)
		if !keyed {
			return child(v.State, name)
		}
		attributes, hasAttributes := v.State.(*zodb.Dict)
		if found, ok := find(pairs, name); ok || !hasAttributes {
			return found, ok
		}
		if found, ok := find(attributes.Pairs, name); ok { // pairs were the items of a mapping
			return found, true
		}
		return child(wrapped(attributes), name)
	case *zodb.Instance:
		if attributes, ok := v.State.(*zodb.Dict); ok {
			if found, ok := find(attributes.Pairs, name); ok {
				return found, true
			}
		}
		if found, ok := find(v.Pairs, name); ok {
			return found, true
		}
		return child(zodb.Tuple(v.Items), name)
	case *zodb.Dict:
		return find(v.Pairs, name)
	case *zodb.List:
		return child(zodb.Tuple(v.Items), name)
	case zodb.Tuple:
		if i, err := strconv.Atoi(name); err == nil && 0 <= i && i < len(v) {
			return v[i], true
		}
	}
	return nil, false
}

func find(pairs []zodb.Pair, name string) (any, bool) {
	for _, key := range keysNamed(name) {
		for _, p := range pairs {
			if p.Key == key {
				return p.Value, true
			}
		}
	}
	return nil, false
}

// keysNamed returns the keys that a name in a path can mean.
func keysNamed(name string) []any {
	keys := []any{name, zodb.Str(name), zodb.Bytes(name)}
	if n, err := strconv.ParseInt(name, 10, 64); err == nil {
		keys = append(keys, n)
	}
	return keys
}
