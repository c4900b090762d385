package objpath

import (
	"bytes"
	"slices"
	"strconv"
	"strings"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zodb"
)

const (
	maxAncestors  = 100
	maxContainers = 16 // the attributes of a parent that are searched for its child
	maxName       = 1000
)

// MayLocate reports false for most records for which [Opener.Locate] finds no path, without decoding them.
func MayLocate(record []byte) bool {
	isCompressed := bytes.HasPrefix(record, []byte(".z"))
	return isCompressed || bytes.Contains(record, []byte("__parent__")) || bytes.Contains(record, []byte("_plone.uuid"))
}

// Locate returns the names that lead from the root to r, or nil. It follows __parent__, and asks the catalog
// for content of Plone, which need not store its parent. It checks each step, because a deleted object keeps
// its __parent__, and a saved version the UID of its page.
func (open Opener) Locate(r *Record) ([]string, error) {
	attributes, _ := r.Object.State.(*zodb.Dict)
	if _, hasParent := attributes.Get("__parent__"); !hasParent && r.Object.Attr("_plone.uuid") == nil {
		return nil, nil
	}
	names, err := open.locate(r)
	if errtype.Is[*storage.NotFoundError](err) {
		return nil, nil
	}
	return names, err
}

func (open Opener) locate(r *Record) (below []string, _ error) {
	for range maxAncestors {
		if r.OID == 0 {
			return below, nil
		}
		ref, ok := r.Object.Attr("__parent__").(zodb.Ref)
		if !ok || ref.Database != "" {
			names, found, err := open.locateTop(r)
			if !found {
				return nil, err
			}
			return append(names, below...), nil
		}
		parent, err := open.Start(ref.OID)
		if err != nil {
			return nil, err
		}
		names, err := open.namesIn(parent, r)
		if names == nil {
			return nil, err
		}
		r, below = parent.Record, append(names, below...)
	}
	return nil, nil
}

// locateTop finds an object without a parent in the root, in Zope's application, or in a Plone site there.
func (open Opener) locateTop(r *Record) (names []string, found bool, _ error) {
	root, err := open.Start(0)
	if err != nil {
		return nil, false, err
	}
	switch name := root.nameOf(r.OID); name {
	case "":
	case "Application":
		return nil, true, nil
	default:
		return []string{name}, true, nil
	}
	app, _, err := open.Follow(root, "Application")
	if !app.IsObject() {
		return nil, false, err
	}
	if name := app.nameOf(r.OID); name != "" {
		return []string{name}, true, nil
	}
	uid, isContent := zodb.Text(r.Object.Attr("_plone.uuid"))
	for _, p := range app.entries() {
		if site, _ := p.Value.(zodb.Ref); isContent && site.Class.Name == "PloneSite" {
			if names, err = open.catalogPath(app, nameOfKey(p.Key), uid); names != nil {
				found, err = open.leadsTo(root, r, names...)
			}
			if found || err != nil {
				return names, found, err
			}
		}
	}
	return nil, false, nil
}

// catalogPath returns the path that the catalog of a site has for a UID, or nil.
func (open Opener) catalogPath(app Place, site, uid string) ([]string, error) {
	catalog, found, err := open.Follow(app, site, "portal_catalog", "_catalog")
	if !found {
		return nil, err
	}
	number, found, err := open.Follow(catalog, "indexes", "UID", "_index", uid)
	if !found {
		return nil, err
	}
	entry, _, err := open.Follow(catalog, "paths", nameOfKey(number.Value))
	if path, ok := zodb.Text(entry.Value); ok && len(path) <= maxAncestors*maxName {
		return strings.Split(strings.TrimPrefix(path, "/"), "/"), nil
	}
	return nil, err
}

func (open Opener) leadsTo(from Place, r *Record, names ...string) (bool, error) {
	known := Opener(func(oid storage.OID) (*Record, error) {
		if oid == r.OID {
			return r, nil
		}
		return open(oid)
	})
	end, _, err := known.Follow(from, names...)
	return end.IsObject() && end.OID == r.OID, err
}

// namesIn returns the names that lead from parent to child, directly or through one container, or nil.
func (open Opener) namesIn(parent Place, child *Record) ([]string, error) {
	own := slices.Compact([]string{nameOfKey(child.Object.Attr("__name__")), nameOfKey(child.Object.Attr("id"))})
	direct := parent.nameOf(child.OID)
	if direct != "" && (slices.Contains(own, direct) || slices.Equal(own, []string{""})) {
		return []string{direct}, nil
	}
	for _, name := range append(own, direct) { // direct may be an alias, such as a default page
		if found, err := open.leadsTo(parent, child, name); err != nil {
			return nil, err
		} else if found {
			return []string{name}, nil
		}
	}
	for _, attribute := range parent.containers() {
		container, found, err := open.Follow(parent, attribute)
		if !found {
			return nil, err
		}
		for _, name := range append(own, container.nameOf(child.OID)) {
			if found, err := open.leadsTo(container, child, name); err != nil {
				return nil, err
			} else if found {
				return []string{attribute, name}, nil
			}
		}
	}
	return nil, nil
}

// containers returns the names of the first attributes of r that are mappings.
func (r *Record) containers() (names []string) {
	attributes, ok := r.Object.State.(*zodb.Dict)
	for i := 0; ok && i < len(attributes.Pairs) && len(names) < maxContainers; i++ {
		p := attributes.Pairs[i]
		ref, _ := p.Value.(zodb.Ref)
		_, isDict := p.Value.(*zodb.Dict)
		if isDict || strings.HasSuffix(ref.Class.Name, "OBTree") || ref.Class.Name == "PersistentMapping" {
			names = append(names, nameOfKey(p.Key))
		}
	}
	return names
}

func (r *Record) entries() []zodb.Pair {
	pairs, _, _ := opening.Private[*zodb.Decoder]().Entries(r.Object)
	return pairs
}

// nameOf returns the attribute or key under which r itself holds an object, or "". It uses an index, because
// one transaction can change all items of a large mapping.
func (r *Record) nameOf(oid storage.OID) string {
	r.indexing.Do(func() {
		r.names = make(map[storage.OID]string)
		pairs := r.entries()
		if items, ok := r.Object.Attr("data").(*zodb.Dict); ok {
			pairs = slices.Concat(items.Pairs, pairs)
		}
		for _, p := range pairs {
			if ref, ok := p.Value.(zodb.Ref); ok && !ref.Weak && ref.Database == "" {
				if known := r.names[ref.OID]; known == "" || known[0] == '_' { // such as the alias __allow_groups__
					r.names[ref.OID] = nameOfKey(p.Key)
				}
			}
		}
	})
	return r.names[oid]
}

// nameOfKey returns the name of a string or an integer in a path, and "" for other keys.
func nameOfKey(key any) string {
	if n, ok := key.(int64); ok {
		return strconv.FormatInt(n, 10)
	}
	switch text, _ := zodb.Text(key); {
	case len(text) > maxName:
		return ""
	case strings.Contains(text, "/"):
		return strings.NewReplacer("%", "%25", "/", "%2F").Replace(text)
	default:
		return text
	}
}
