package unlinked

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/internal/inspect/objgraph"
	"github.com/zeoraid/raidstorage/storage"
)

// Limits of [Describe].
const (
	maxReferences = 1 << 20 // about 100 MB
	maxObjects    = 50
	maxClasses    = 20
	maxText       = 1000    // bytes of a name or a title
	maxPathLoads  = 200_000 // about 30 MB
	maxPathSteps  = 100
	pathTimeout   = time.Second
)

// Deletion describes what a transaction has unlinked.
type Deletion struct {
	Zope    bool     // the root object holds a Zope application
	Objects []Object // the content; at most 50
	More    int      // further content
	// Others counts the remaining objects, such as index entries, and Classes lists their 20 most
	// frequent classes.
	Others  int
	Classes []ClassCount
}

// Object is deleted content. Its texts are empty if they are unknown.
type Object struct {
	OID   storage.OID
	Class string
	Name  string // its attribute or key in its container
	Title string // its attribute "title"
	Path  string // before the transaction
}

// ClassCount is a number of objects of one class.
type ClassCount struct {
	Class   string
	Objects int
}

// Describe separates the content that transaction tid unlinked from the rest. Applications that keep
// indexes unlink many objects with every change. Content is told from them by a convention of
// containers: its attribute "id" or "__name__" is the key under which it was stored. Zope always
// follows it. In other databases, everything but the parts of BTrees counts as content too.
//
// Describe returns the errors of [Links], with a limit of a million references.
func Describe(ctx context.Context, s storage.Storage, tid storage.TID) (*Deletion, error) {
	links, err := Links(ctx, s, tid, maxReferences)
	if err != nil {
		return nil, err
	}
	d := &describer{load: objgraph.LoaderAt(s, tid-1), others: make(map[storage.OID]string)}
	for _, l := range links {
		d.others[l.OID] = l.Class
	}
	if d.Zope, err = d.isZope(ctx); err != nil {
		return nil, err
	}
	err = d.collect(ctx, links, true)
	if err == nil && !d.Zope {
		err = d.collect(ctx, links, false)
	}
	if err != nil {
		return nil, err
	}
	d.countOthers()
	d.findPaths(ctx)
	return &d.Deletion, nil
}

type describer struct {
	Deletion
	load   objgraph.Loader        // from before the transaction
	others map[storage.OID]string // the classes of the unlinked objects that are not known as content
}

// record returns nil for an object that did not exist.
func (d *describer) record(ctx context.Context, oid storage.OID) ([]byte, error) {
	data, err := d.load(ctx, oid)
	if _, absent := errors.AsType[*storage.NotFoundError](err); absent {
		return nil, nil
	}
	return data, err
}

func (d *describer) isZope(ctx context.Context) (bool, error) {
	root, err := d.record(ctx, 0)
	oids, _ := pickleref.References(nil, root)
	for _, oid := range oids[:min(len(oids), maxObjects)] {
		if pickleref.Name(root, oid) == "Application" {
			app, err := d.record(ctx, oid)
			return pickleref.ClassName(app) == "OFS.Application.Application", err
		}
	}
	return false, err
}

// collect adds the content among links: with selfNamed, only what follows the convention.
func (d *describer) collect(ctx context.Context, links []Link, selfNamed bool) error {
	for _, l := range links {
		if _, other := d.others[l.OID]; !other || isTreePart(l) || selfNamed && (isBTrees(l.Class) || !mayHaveNames(l.FromClass)) {
			continue
		}
		data, err := d.record(ctx, l.OID)
		if err != nil {
			return err
		}
		texts := pickleref.Texts(data)
		if data == nil || selfNamed && texts["id"] == "" && texts["__name__"] == "" {
			continue
		}
		var name string
		if selfNamed || len(d.Objects) < maxObjects {
			container, err := d.record(ctx, l.From)
			if err != nil {
				return err
			}
			name = pickleref.Name(container, l.OID)
		}
		if selfNamed && !isCalled(texts, name) {
			continue
		}
		delete(d.others, l.OID)
		if len(d.Objects) == maxObjects {
			d.More++
			continue
		}
		d.Objects = append(d.Objects, Object{OID: l.OID, Class: l.Class, Name: shorten(name), Title: shorten(texts["title"])})
	}
	return nil
}

func isCalled(texts map[string]string, name string) bool {
	return name != "" && (texts["id"] == name || texts["__name__"] == name)
}

func isBTrees(class string) bool { return strings.HasPrefix(class, "BTrees.") }

// isTreePart reports whether l leads to a bucket or a set within a tree.
func isTreePart(l Link) bool {
	return isBTrees(l.Class) && isBTrees(l.FromClass) && (strings.HasSuffix(l.Class, "Bucket") || strings.HasSuffix(l.Class, "Set"))
}

// mayHaveNames reports whether an object of the class can hold others under text keys.
func mayHaveNames(class string) bool {
	return !isBTrees(class) || strings.HasPrefix(class, "BTrees.OOBTree.")
}

func shorten(text string) string {
	if len(text) > maxText {
		return strings.ToValidUTF8(text[:maxText], "") + "..."
	}
	return text
}

func (d *describer) countOthers() {
	counts := make(map[string]int)
	for _, class := range d.others {
		counts[class]++
	}
	classes := slices.SortedFunc(maps.Keys(counts), func(a, b string) int { return cmp.Or(counts[b]-counts[a], cmp.Compare(a, b)) })
	for _, class := range classes[:min(len(classes), maxClasses)] {
		d.Classes = append(d.Classes, ClassCount{class, counts[class]})
	}
	d.Others = len(d.others)
}

// findPaths sets the paths that a short search from the root finds. In Zope it skips the trees with
// numeric keys or values, which make up the indexes and would lead to the content by a detour.
func (d *describer) findPaths(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, pathTimeout)
	defer cancel()
	loads := 0
	load := func(ctx context.Context, oid storage.OID) ([]byte, error) {
		if loads++; loads > maxPathLoads {
			return nil, ErrTooLarge
		}
		data, err := d.load(ctx, oid)
		if err == nil && d.Zope && !mayHaveNames(pickleref.ClassName(data)) {
			return nil, &storage.NotFoundError{OID: oid}
		}
		return data, err
	}
	var targets []storage.OID
	for _, o := range d.Objects {
		targets = append(targets, o.OID)
	}
	_ = objgraph.New().Walk(load).FindAll(ctx, targets, func(path []storage.OID) { // a path is optional
		if len(path) <= maxPathSteps {
			d.Objects[slices.Index(targets, path[len(path)-1])].Path = d.names(ctx, path)
		}
	})
}

// names returns the names along path, or "" if it cannot be read. For Zope these are only the names
// of content, as in a URL.
func (d *describer) names(ctx context.Context, path []storage.OID) (names string) {
	var container []byte
	for _, oid := range path {
		data, err := d.record(ctx, oid)
		if err != nil {
			return ""
		}
		if name := pickleref.Name(container, oid); name != "" && (!d.Zope || isCalled(pickleref.Texts(data), name)) {
			names += "/" + shorten(name)
		}
		container = data
	}
	return names
}
