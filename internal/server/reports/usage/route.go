package usage

import (
	"context"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage/internal/inspect/objgraph"
	"github.com/zeoraid/raidstorage/internal/server/reports/objpath"
	"github.com/zeoraid/raidstorage/storage"
)

// maxDecoded bounds the records that a router decodes, because it also runs in the server.
const maxDecoded = 1 << 20

// router replaces a shortest path, which often leads through an index, by the one that an editor would take.
// Wherever it fails, the path stays as it is.
type router struct {
	graph *objgraph.Graph
	load  objgraph.Loader // for the objects that graph lacks; nil if it is complete
	open  objpath.Opener
}

// newRouter returns a router that reads records with read. load is that of a [objgraph.Graph.Walk].
func newRouter(ctx context.Context, graph *objgraph.Graph, load, read objgraph.Loader) router {
	reader := &objpath.Reader{LoadBefore: func(ctx context.Context, oid storage.OID, _ storage.TID) (storage.Revision, error) {
		data, err := read(ctx, oid)
		return storage.Revision{Data: data}, err
	}}
	return router{graph, load, func(oid storage.OID) (*objpath.Record, error) { return reader.Open(ctx, oid, 0, maxDecoded) }}
}

// improve replaces paths in place. It can add to the graph, which ends any earlier walk.
func (r router) improve(ctx context.Context, paths [][]storage.OID) {
	walk := r.graph.Walk(r.load)
	walk.Avoid = isIndex
	var targets []storage.OID
	positions := make(map[storage.OID]int)
	for i, path := range paths {
		if len(path) == 0 || path[0] != 0 {
			continue
		}
		if paths[i] = r.throughParents(path); leavesAnIndex(r.classes(ctx, walk, paths[i])) {
			target := path[len(path)-1]
			targets, positions[target] = append(targets, target), i
		}
	}
	_ = walk.FindAll(ctx, targets, func(path []storage.OID) { paths[positions[path[len(path)-1]]] = path })
	for _, i := range positions {
		paths[i] = r.throughParents(paths[i])
		r.classes(ctx, walk, paths[i])
	}
}

// throughParents replaces the way to the last object on path that knows its own place.
func (r router) throughParents(path []storage.OID) []storage.OID {
	root, err := r.open.Start(0)
	for i := len(path) - 1; err == nil && i > max(0, len(path)-maxSteps); i-- {
		record, err := r.open(path[i])
		if err != nil {
			continue
		}
		names, _ := r.open.Locate(record)
		if end, found, _ := r.open.Follow(root, names...); found && end.OID == path[i] {
			return slices.Concat(end.Via, path[i+1:])
		}
	}
	return path
}

// classes adds the objects of path to the graph, and returns the classes of those that exist.
func (r router) classes(ctx context.Context, walk *objgraph.Walk, path []storage.OID) (classes []string) {
	for _, oid := range path {
		if id, exists, _ := walk.Resolve(ctx, oid); exists {
			classes = append(classes, r.graph.ClassName(r.graph.Class(id)))
		}
	}
	return classes
}

// leavesAnIndex reports whether a path leads through an index to an object that is not one of its parts.
func leavesAnIndex(classes []string) (leaves bool) {
	entered := false
	for _, class := range classes {
		leaves = leaves || entered && !isIndex(class) && !strings.HasPrefix(class, "BTrees.")
		entered = entered || isIndex(class)
	}
	return leaves
}

// isIndex reports whether objects of a class usually refer to content that has its place elsewhere: trees between
// integers and objects, and Zope's components, integer ids, relations and saved versions.
func isIndex(class string) bool {
	return slices.ContainsFunc([]string{
		"BTrees.IOBTree.", "BTrees.LOBTree.", "BTrees.OIBTree.", "BTrees.OLBTree.",
		"five.localsitemanager.", "zope.component.", "five.intid.", "zope.intid.", "zope.app.intid.", "zope.keyreference.",
		"zc.relation.", "z3c.relationfield.", "Products.CMFEditions.", "Products.ZopeVersionControl.",
	}, func(prefix string) bool { return strings.HasPrefix(class, prefix) })
}
