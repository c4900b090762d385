package zodb

import (
	"cmp"
	"math/big"
	"slices"
	"strconv"
	"strings"
)

// This file finds the part of one record that a name in a path selects.

// entries returns the attributes of o, or its items if it is a mapping or holds keys of a BTree. The keys of a
// set have the value true. keyed is false if the state has another form, such as that of a tree whose keys are in
// other records. Only such a tree has a firstBucket, which is a [Ref] unless the tree is malformed. o may be nil.
func (o *Object) entries() (pairs []Pair, firstBucket any, keyed bool) {
	if o == nil || o.State == nil {
		return nil, nil, true
	}
	if attributes, ok := o.State.(*Dict); ok {
		if items, ok := wrapped(attributes).(*Dict); ok && len(attributes.Pairs) == 1 {
			return items.Pairs, nil, true
		}
		return attributes.Pairs, nil, true
	}
	switch n, isNode := o.likelyNode(); {
	case !isNode:
		return nil, nil, false
	case n.inner:
		return nil, n.link, false
	default:
		return n.pairs(true), nil, true
	}
}

// wrapped returns the attribute in which a PersistentMapping or PersistentList keeps its items, or nil.
func wrapped(state any) any {
	items, ok := attribute(state, "data")
	if !ok {
		items, _ = attribute(state, "_container")
	}
	return items
}

// likelyMembers returns the members of a set, or nil. It recognizes a subclass by its name.
func (v *Instance) likelyMembers() *List {
	name := v.Class().Name
	isOrdered := strings.Contains(name, "Ordered") || strings.Contains(name, "Sorted")
	if strings.HasSuffix(name, "Set") && !isOrdered && !v.New && len(v.Args) == 1 {
		members, _ := v.Args[0].(*List)
		return members
	}
	return cmp.Or(v.members("set"), v.members("frozenset"))
}

// part returns the attribute, item or element of value that has a name.
func part(value any, name string) (any, bool) {
	switch v := value.(type) {
	case *Object:
		pairs, _, keyed := v.entries()
		if found, ok := find(pairs, name); ok {
			return found, true
		}
		if _, hasAttributes := v.State.(*Dict); hasAttributes || !keyed {
			return partOfState(v.State, name)
		}
	case *Instance:
		return partOfInstance(v.canonical(), name)
	case *Dict:
		return find(v.Pairs, name)
	case Tuple, *List:
		if i, err := strconv.Atoi(name); err == nil && 0 <= i && i < len(elements(v)) {
			return elements(v)[i], true
		}
	}
	return nil, false
}

func partOfState(state any, name string) (any, bool) {
	if found, ok := attribute(state, name); ok {
		return found, true
	}
	for _, contents := range []any{state, wrapped(state)} {
		if instance, ok := contents.(*Instance); ok {
			contents = instance.withoutState()
		}
		if found, ok := part(contents, name); ok {
			return found, true
		}
	}
	return nil, false
}

// withoutState returns a copy of v that has its attributes as items, so that a search cannot run in a cycle.
func (v *Instance) withoutState() *Instance {
	c := v.canonical()
	if attributes, ok := c.State.(*Dict); ok {
		c.Pairs = slices.Concat(attributes.Pairs, c.Pairs)
	}
	c.State = nil
	return &c
}

func partOfInstance(v Instance, name string) (any, bool) {
	if found, ok := partOfState(v.State, name); ok {
		return found, true
	}
	if members := v.likelyMembers(); members != nil {
		return find(node{items: members.Items, set: true}.pairs(true), name)
	}
	if len(v.Pairs) > 0 {
		return find(v.Pairs, name)
	}
	if items := v.dictArgument(); items != nil {
		return find(items.Pairs, name)
	}
	if v.New && v.Items == nil { // such as a named tuple
		return part(v.Args, name)
	}
	return part(Tuple(v.Items), name)
}

// positionInSubclass selects an element of the state of a BTree's subclass by its position.
// If the tree has numbers as keys, name means a missing key instead.
func positionInSubclass(value any, name string) (any, bool) {
	o, _ := value.(*Object)
	if o == nil || strings.HasPrefix(o.Class.Module, "BTrees.") {
		return nil, false
	}
	n, isNode := o.likelyNode()
	if !isNode || n.keys() == 0 {
		return nil, false
	}
	first := n.entry(0).Key
	text, _ := Text(first)
	_, isInteger := first.(int64)
	if _, err := strconv.Atoi(text); isInteger || err == nil {
		return nil, false
	}
	return part(o.State, name)
}

// markedPart returns what the JSON of value has under a marker.
func markedPart(value any, marker string) (any, bool) {
	switch v := value.(type) {
	case Tuple:
		return &List{v}, marker == "@t"
	case *Dict:
		if marker == "@d" {
			return listOfPairs(v.Pairs), true
		}
	case *Object:
		if n, ok := v.node(); ok && v.State != nil && marker == "@s" {
			return n.marked(), true
		}
		return markedState(v.Args, v.State), marker == "@s"
	case *Instance:
		switch marker {
		case "@s":
			return markedState(v.Args, v.State), true
		case "@appends":
			return &List{v.Items}, true
		case "@items":
			return listOfPairs(v.Pairs), true
		case "@set", "@fset":
			return v.likelyMembers(), v.likelyMembers() != nil
		case "@reduce":
			return &Dict{[]Pair{
				{"callable", v.Callable}, {"args", v.Args}, {"state", v.State}, {"appends", &List{v.Items}}, {"items", listOfPairs(v.Pairs)},
			}}, true
		}
	}
	return nil, false
}

func markedState(args Tuple, state any) any {
	if len(args) == 0 {
		return state
	}
	return &Dict{[]Pair{{"@args", args}, {"@state", state}}}
}

func (n node) marked() *Dict {
	switch {
	case n.inner:
		return &Dict{[]Pair{{"@children", &List{n.items}}, {"@first", n.link}}}
	case n.set:
		return &Dict{[]Pair{{"@ks", &List{n.items}}, {"@next", n.link}}}
	}
	return &Dict{[]Pair{{"@kv", listOfPairs(n.pairs(nil))}, {"@next", n.link}}}
}

func listOfPairs(pairs []Pair) *List {
	items := make([]any, len(pairs))
	for i, p := range pairs {
		items[i] = &List{[]any{p.Key, p.Value}}
	}
	return &List{items}
}

// find returns the value of the key that name means. A string takes precedence over other keys.
func find(pairs []Pair, name string) (any, bool) {
	for _, p := range pairs {
		if text, ok := textOf(p.Key); ok && text == name {
			return p.Value, true
		}
	}
	for _, p := range pairs {
		if isNamed(p.Key, name) {
			return p.Value, true
		}
	}
	return nil, false
}

// isNamed reports whether name is the text of key, its JSON, or the string within that JSON, as for a date.
func isNamed(key any, name string) bool {
	if text, ok := Text(key); ok && (text == name || !isJSON(name)) {
		return text == name
	}
	switch key {
	case nil:
		return name == "null" || name == "None"
	case true, false:
		return strings.EqualFold(name, strconv.FormatBool(key == true))
	}
	if n, ok := key.(int64); ok {
		parsed, err := strconv.ParseInt(name, 10, 64)
		return err == nil && parsed == n
	}
	if _, args := callOf(key); len(args) == 1 && args[0] == name { // such as a member of an Enum
		return true
	}
	const longestMarkup = 200 // around the string, including a time zone
	encoded, _ := appendJSON(nil, key, len(name)+longestMarkup)
	_, marked, _ := strings.Cut(string(encoded), `":`)
	return string(encoded) == name || strings.HasPrefix(marked, `"`+name+`"`)
}

// isJSON reports whether name may be the JSON of a string or of a value with a marker.
func isJSON(name string) bool { return strings.HasPrefix(name, `"`) || strings.HasPrefix(name, `{"`) }

// childrenFor returns the range of the children of an inner node that may hold the key that name means.
func (n node) childrenFor(name string) (first, end int) {
	all := n.keys() + 1
	if all == 1 || isJSON(name) {
		return 0, all
	}
	var key any
	switch n.entry(0).Key.(type) {
	case string, Str, Bytes:
		key = Str(name) // has an order with all three
	case int64, *big.Int, float64:
		if integer, ok := new(big.Int).SetString(name, 10); ok {
			key = integer
		} else if float, err := strconv.ParseFloat(name, 64); err == nil {
			key = float
		} else if !isConstant(name) {
			return 0, 0
		}
	}
	i, _, err := n.search(key)
	if key == nil || err != nil || isConstant(name) {
		return 0, all
	}
	return i, i + 1
}

func isConstant(name string) bool {
	return isNamed(nil, name) || isNamed(true, name) || isNamed(false, name)
}
