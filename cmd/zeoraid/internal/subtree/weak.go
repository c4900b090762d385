package subtree

import (
	"github.com/zeoraid/raidstorage/internal/inspect/objgraph"
	"github.com/zeoraid/raidstorage/zodb"
)

// refersOutside reports whether a record may have a reference into another database, or a weak one to an object
// that is not among members.
func refersOutside(record []byte, members objgraph.Set) bool {
	o, err := zodb.Decode(record, zodb.Limits{})
	if err != nil {
		return true
	}
	seen := make(map[any]bool) // values can contain themselves
	for queue := []any{o.Args, o.State}; len(queue) > 0; queue = queue[1:] {
		switch v := queue[0].(type) {
		case zodb.Ref:
			if v.Database != "" || v.Weak && !members.Has(v.OID) {
				return true
			}
		case zodb.Tuple:
			if len(v) > 0 && !seen[&v[0]] {
				seen[&v[0]] = true
				queue = append(queue, v...)
			}
		case *zodb.List, *zodb.Dict, *zodb.Instance:
			if !seen[v] {
				seen[v] = true
				queue = append(queue, valuesIn(v)...)
			}
		}
	}
	return false
}

// valuesIn returns the values in a list, a dict or an instance.
func valuesIn(container any) (all []any) {
	var pairs []zodb.Pair
	switch v := container.(type) {
	case *zodb.List:
		return v.Items
	case *zodb.Dict:
		pairs = v.Pairs
	case *zodb.Instance:
		all, pairs = []any{v.Callable, v.Args, v.State, zodb.Tuple(v.Items)}, v.Pairs
	}
	for _, p := range pairs {
		all = append(all, p.Key, p.Value)
	}
	return all
}
