package usage

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/internal/inspect/objgraph"
	"github.com/zeoraid/raidstorage/storage"
)

// The states of an object in a Path.
const (
	StateLive    = "live"    // reachable from the root, or from another storage
	StateGarbage = "garbage" // exists, and is not reachable
	StateMissing = "missing" // does not exist; if there is a path, its last reference dangles
	StateUnknown = "unknown" // exists, and may be reachable through a record or storage that cannot be read
)

// maxSteps bounds a path, which can be as long as a linked list.
const maxSteps = 100

// Path describes how an object is reached from the root object.
type Path struct {
	OID     string `json:"oid"`
	Through string `json:"through"` // the transaction after which the database was examined
	State   string `json:"state"`
	Class   string `json:"class"` // empty if the object is missing
	// Steps leads from the root to the object, through folders rather than indexes. It is empty if no reachable
	// object refers to the object. If it would exceed 100 steps, Omitted steps are left out of its middle.
	Steps   []Step `json:"steps"`
	Omitted int    `json:"omitted"`
	// Referrer is set if only another storage leads to the object. Steps then begins with the object that
	// Referrer refers to.
	Referrer *Referrer `json:"referrer,omitempty"`
	// Error is the reason why not all other storages could be searched.
	Error string `json:"error,omitempty"`
	// IgnoresOtherDatabases is true if there is no path, and the database refers to others that were not searched.
	IgnoresOtherDatabases bool `json:"ignores_other_databases,omitempty"`
}

// Referrer is a reachable object of another storage that has a cross-database reference.
type Referrer struct {
	Storage  string `json:"storage"`
	OID      string `json:"oid"`
	Database string `json:"database"` // the name in the reference
}

// Step is an object on a Path.
type Step struct {
	OID   string `json:"oid"`
	Class string `json:"class"` // empty if the object is missing
	Name  string `json:"name"`  // its attribute or key in the previous object; may be empty
}

// Names returns the names along the path, separated by slashes.
func (p *Path) Names() string {
	var names []string
	for _, s := range p.Steps {
		if s.Name != "" {
			names = append(names, s.Name)
		}
	}
	const keep = 8 // at each end
	if len(names) > 2*keep+1 {
		names = slices.Replace(names, keep, len(names)-keep, "...")
	}
	return strings.Join(names, "/")
}

// FindPath searches s for a path from the root object to target, which need not exist. It loads the
// objects that are at most as far from the root as target, and more only to avoid an index. If s cannot
// load objects, as with an archive, FindPath reads the log instead, and the steps have no names.
func FindPath(ctx context.Context, s storage.Storage, target storage.OID, opts Options) (*Path, error) {
	through, err := s.LastTID(ctx)
	if err != nil {
		return nil, err
	}
	p, graph, load := &pacer{opts: opts, progress: Progress{Phase: PhaseObjects}}, objgraph.New(), objgraph.LoaderAt(s, through)
	paced := p.paced(load)
	if _, err := load(ctx, 0); errors.Is(err, errors.ErrUnsupported) {
		if err := p.readLog(ctx, s, through, graph); err != nil {
			return nil, err
		}
		paced = nil
	}
	walk := graph.Walk(paced)
	oids, err := walk.Find(ctx, target)
	if err != nil {
		return nil, err
	}
	id, exists, err := walk.Resolve(ctx, target)
	if err != nil {
		return nil, err
	}
	path := &Path{OID: target.String(), Through: through.String(), State: StateMissing}
	if oids == nil && opts.Others != nil {
		if oids, err = path.findEntry(ctx, p, graph, walk, target); err != nil {
			return nil, err
		}
	}
	path.IgnoresOtherDatabases = oids == nil && opts.Others == nil && graph.RefersOut()
	if exists {
		path.State, path.Class = StateLive, graph.ClassName(graph.Class(id))
		if oids == nil && (walk.Unreadable > 0 || path.Error != "") {
			path.State = StateUnknown
		} else if oids == nil {
			path.State = StateGarbage
		}
	}
	paths := [][]storage.OID{oids}
	newRouter(ctx, graph, paced, load).improve(ctx, paths)
	if err := path.describe(ctx, graph, paths[0], load); err != nil {
		return nil, err
	}
	return path, nil
}

// findEntry continues walk from the objects that other storages refer to. It returns the path to target, or nil.
func (p *Path) findEntry(ctx context.Context, pacer *pacer, graph *objgraph.Graph, walk *objgraph.Walk, target storage.OID) ([]storage.OID, error) {
	entries, incomplete := pacer.opts.Others.Entries(ctx, func(oid storage.OID) bool {
		id, known := graph.Lookup(oid)
		return !known || !walk.Reached(id)
	}, pacer.read)
	for _, e := range entries {
		_, exists, err := walk.Resolve(ctx, e.To)
		if err != nil {
			return nil, err
		}
		if meantForAnother := !exists && !e.Certain; meantForAnother {
			continue
		}
		if oids, err := walk.FindFrom(ctx, e.To, target); oids != nil || err != nil {
			p.Referrer = &Referrer{Storage: e.Storage, OID: e.From.String(), Database: e.Database}
			return oids, err
		}
	}
	if incomplete != nil {
		p.Error = incomplete.Error()
	}
	return nil, ctx.Err()
}

// FindNames searches for several targets at once, and calls found with [Path.Names] for each as soon
// as the search reaches it. It calls found again if it later finds a better path.
func FindNames(ctx context.Context, s storage.Storage, targets []storage.OID, opts Options, found func(storage.OID, string)) error {
	through, err := s.LastTID(ctx)
	if err != nil {
		return err
	}
	p, graph, load := &pacer{opts: opts, progress: Progress{Phase: PhaseObjects}}, objgraph.New(), objgraph.LoaderAt(s, through)
	report := func(oids []storage.OID) {
		var path Path
		if path.describe(ctx, graph, oids, load) == nil {
			found(oids[len(oids)-1], path.Names())
		}
	}
	var shortest [][]storage.OID
	err = graph.Walk(p.paced(load)).FindAll(ctx, targets, func(oids []storage.OID) {
		shortest = append(shortest, oids)
		report(oids)
	})
	better := slices.Clone(shortest)
	newRouter(ctx, graph, p.paced(load), load).improve(ctx, better)
	for i, oids := range better {
		if !slices.Equal(oids, shortest[i]) {
			report(oids)
		}
	}
	return err
}

// paced returns load, with the limits and the progress of p.
func (p *pacer) paced(load objgraph.Loader) objgraph.Loader {
	return func(ctx context.Context, oid storage.OID) ([]byte, error) {
		data, err := load(ctx, oid)
		if err != nil {
			return nil, err
		}
		p.progress.Objects++
		p.progress.Bytes += int64(len(data))
		return data, p.read(ctx, int64(recordHeader+len(data)))
	}
}

// readLog sets every record of s in graph.
func (p *pacer) readLog(ctx context.Context, s storage.Storage, through storage.TID, graph *objgraph.Graph) error {
	p.progress.Phase = PhaseLog
	for txn, err := range s.Iterate(loadhint.IgnoreBlobs(ctx), 0, through) {
		if err != nil {
			return err
		}
		for r, err := range txn.Records {
			if err == nil {
				p.progress.Objects = max(p.progress.Objects, int64(graph.Set(r.OID, r.Data))+1)
				p.progress.Bytes += int64(len(r.Data))
				err = p.read(ctx, int64(recordHeader+len(r.Data)))
			}
			if err != nil {
				return err
			}
		}
		p.progress.Transactions++
	}
	return nil
}

// describe sets the steps of p to the objects in oids. A step whose referrer cannot be loaded has no name.
func (p *Path) describe(ctx context.Context, graph *objgraph.Graph, oids []storage.OID, load objgraph.Loader) error {
	p.Steps, p.Omitted = []Step{}, max(0, len(oids)-maxSteps)
	for i, oid := range oids {
		if i >= maxSteps/2 && i < maxSteps/2+p.Omitted {
			continue
		}
		step := Step{OID: oid.String()}
		if id, known := graph.Lookup(oid); known && graph.Exists(id) {
			step.Class = graph.ClassName(graph.Class(id))
		}
		if i > 0 {
			if referrer, err := load(ctx, oids[i-1]); err == nil {
				step.Name = string(shorten([]byte(pickleref.Name(referrer, oid))))
			}
		}
		p.Steps = append(p.Steps, step)
	}
	return ctx.Err()
}
