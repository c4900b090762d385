package zodb

import (
	"fmt"
	"net/url"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage/storage"
)

// Lookup follows a path from the object start, which is 0 for the root, and reports whether it leads to a
// value. For a persistent object, that value is a [Ref].
//
// The path has attributes, keys and list positions, separated by slashes, as for "zeoraid show":
// "/Plone/about/hours/title". Like a URL in Zope, it may omit the application and the tree that holds a
// folder's items. A slash within a key is %2F. A key that is not a string is written as [AppendJSON] prints
// it, and a member of a set has the value true.
//
// Lookup finds only what is stored, so not a class's default or an acquired attribute. It returns an error
// if an object on the path is unreadable or missing, or if the path continues in another database.
// Its limits are those of [Load].
func Lookup(tx *storage.Tx, start storage.OID, path string) (any, bool, error) {
	d := Decoder{memoryOnly: true}
	open := opener(func(oid storage.OID) (*Object, error) { return d.get(tx, oid) })
	at, err := open.enter(place{}, Ref{OID: start})
	found := true
	for name := range strings.FieldsFuncSeq(path, func(r rune) bool { return r == '/' }) {
		if !found || err != nil {
			break
		}
		if ref, foreign := at.value.(Ref); foreign {
			_, err = Load(tx, ref)
		} else {
			at, found, err = open.step(at, name)
		}
	}
	switch o, isObject := at.value.(*Object); {
	case err != nil:
		return nil, false, fmt.Errorf("look up %.200q: %w", path, err)
	case !found:
		return nil, false, nil
	case isObject:
		return Ref{OID: at.oid(), Class: o.Class}, true, nil
	}
	return at.value, true, nil
}

// place is where a path has led.
type place struct {
	value any           // an *Object, or a value within one. A Ref belongs to another database.
	via   []storage.OID // the objects on the way, up to the one that holds value
}

func (p place) oid() storage.OID { return p.via[len(p.via)-1] }

// opener reads the objects of one state.
type opener func(storage.OID) (*Object, error)

// enter moves to a value within from, or to the object that this value refers to.
func (open opener) enter(from place, value any) (place, error) {
	ref, ok := value.(Ref)
	if !ok || ref.Database != "" {
		return place{value, from.via}, nil
	}
	o, err := open(ref.OID)
	return place{o, append(slices.Clip(from.via), ref.OID)}, err
}

// step follows name, or else its longest part before a dot and then the rest, because "zeoraid usage" joins
// nested keys with dots.
func (open opener) step(from place, name string) (place, bool, error) {
	for end := len(name); end > 0; end = strings.LastIndexByte(name[:end], '.') {
		to, found, err := open.traverse(from, name[:end])
		if unescaped, _ := url.PathUnescape(name[:end]); !found && err == nil && unescaped != "" && unescaped != name[:end] {
			to, found, err = open.traverse(from, unescaped)
		}
		if err != nil || found && end == len(name) {
			return to, found, err
		}
		// Nested keys are in one record. A missing "logo.png" does not mean a part of the object "logo".
		if _, isObject := to.value.(*Object); found && !isObject {
			return open.step(to, name[end+1:])
		}
	}
	if isMarker(name) {
		if value, ok := markedPart(from.value, name); ok {
			to, err := open.enter(from, value)
			return to, true, err
		}
	}
	if value, ok := positionInSubclass(from.value, name); ok {
		to, err := open.enter(from, value)
		return to, true, err
	}
	return place{}, false, nil
}

// traverse is like lookup, but also takes the steps that URLs leave out: from the root object to Zope's
// application, and from a folder to the container of its items.
func (open opener) traverse(from place, name string) (place, bool, error) {
	to, found, err := open.lookup(from, name)
	if found || err != nil {
		return to, found, err
	}
	if app, ok := part(from.value, "Application"); ok && from.oid() == 0 {
		if from, err = open.enter(from, app); err == nil {
			to, found, err = open.lookup(from, name)
		}
		if found || err != nil {
			return to, found, err
		}
	}
	if from, err = open.enter(from, itemsOf(from.value)); err != nil {
		return to, false, err
	}
	return open.lookup(from, name)
}

// itemsOf returns the container in which a folder of Zope or Pyramid keeps its items, or nil.
func itemsOf(folder any) any {
	o, _ := folder.(*Object)
	for _, name := range []string{"_SampleContainer__data", "data"} {
		if ref, ok := o.Attr(name).(Ref); ok && ref.Class.isContainer() && o.Attr("_tree") == nil {
			return ref
		}
	}
	tree, _ := part(folder, "_tree")
	return tree
}

// lookup moves to the attribute or item of from that has a name.
func (open opener) lookup(from place, name string) (place, bool, error) {
	return open.search(from, name, 0, make(map[storage.OID]bool))
}

// search is lookup for a place that is depth levels below the root of a tree, or in no tree.
func (open opener) search(from place, name string, depth int, seen map[storage.OID]bool) (to place, found bool, err error) {
	var n node
	var isNode bool
	if o, ok := from.value.(*Object); ok {
		n, isNode = o.likelyNode()
	}
	if !isNode && depth > 0 {
		return to, false, fmt.Errorf("object %v is part of a tree, but has another class or a malformed state", from.oid())
	}
	if !isNode || !n.inner {
		value, found := part(from.value, name)
		to, err = open.enter(from, value)
		return to, found, err
	}
	for i, end := n.childrenFor(name); i < end && !found && err == nil; i++ {
		oid, malformed := childOID(n, i, depth, seen)
		if malformed != nil {
			return to, false, fmt.Errorf("read tree %v: %w", from.oid(), malformed)
		}
		if to, err = open.enter(from, Ref{OID: oid}); err == nil {
			to, found, err = open.search(to, name, depth+1, seen)
		}
	}
	return to, found, err
}
