package archive

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/storage"
)

const manifestName = "manifest.json"

// run is the contents of runs/ID.json, and what the archive holds for that run.
type run struct {
	Source  string    `json:"source"`
	Host    string    `json:"host,omitempty"`
	Term    uint64    `json:"term,omitempty"`
	Started time.Time `json:"started"`
	Adopt   bool      `json:"adopt,omitempty"`  // not a run, but a change of owner
	Root    string    `json:"root,omitempty"`   // the first run of its ancestry, if it has a parent
	Parent  string    `json:"parent,omitempty"` // the run that it continues
	After   hexTID    `json:"after"`            // the transaction after which its log starts

	id       string
	object   Object
	unknown  bool      // its document is missing or damaged
	segments []segment // by after, then longest first
	bases    []*base
	last     storage.TID // the end of its log
}

func (r *run) root() string { return cmp.Or(r.Root, r.id) }

// runNumber returns the number in a run's id, or 0 if the id is malformed.
func runNumber(id string) uint64 {
	digits, random, _ := strings.Cut(id, "-")
	n, err := strconv.ParseUint(digits, 10, 62)
	if err != nil || !isHex(random, 8) {
		return 0
	}
	return n
}

// compareRuns orders runs by age. Runs that started concurrently can have the same number.
func compareRuns(a, b *run) int {
	return cmp.Or(cmp.Compare(runNumber(a.id), runNumber(b.id)), cmp.Compare(a.Term, b.Term), cmp.Compare(a.id, b.id))
}

// manifest describes a complete base.
type manifest struct {
	First   hexTID `json:"first"`   // its first transaction
	Through hexTID `json:"through"` // its last transaction
	Horizon hexTID `json:"horizon"` // the source's last packed transaction at completion
	Bytes   int64  `json:"bytes"`   // of the records
	Parts   []part `json:"parts"`
}

type part struct {
	Name    string `json:"name"`
	Through hexTID `json:"through"`
}

// base is the objects below one base/ prefix.
type base struct {
	*manifest // nil if the base is incomplete
	prefix    string
	objects   map[string]Object // by name
	completed time.Time
	checked   storage.TID // the time of the latest verification
	verified  bool        // it succeeded
}

// from returns the first transaction that can be restored with b.
func (b *base) from() storage.TID { return max(b.First, b.Horizon).tid() }

func (b *base) failed() bool { return b.checked != 0 && !b.verified }

// catalog is a snapshot of an archive, without its blobs.
type catalog struct {
	runs []*run // oldest first
	byID map[string]*run
}

// putRun names r after the existing runs, and stores it.
func (a *Archive) putRun(ctx context.Context, r *run, existing []*run) error {
	number := uint64(1)
	if len(existing) > 0 {
		number += runNumber(existing[len(existing)-1].id)
	}
	r.id, r.Started = fmt.Sprintf("%08d-%s", number, randomName()[:8]), time.Now().UTC()
	return a.putJSON(ctx, "runs/"+r.id+".json", r)
}

// document returns a run or a manifest, or nil if it is missing or damaged.
func document[T any](ctx context.Context, a *Archive, o Object) (*T, error) {
	type version struct {
		key      string
		modified int64 // an operator may put an object back
	}
	v := version{o.Key, o.Modified.UnixNano()}
	if cached, ok := a.documents.Load(v); ok {
		return cached.(*T), nil
	}
	doc := new(T)
	if err := a.getJSON(ctx, o.Key, doc); errors.Is(err, fs.ErrNotExist) || errors.Is(err, ErrDamaged) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	a.documents.Store(v, doc)
	return doc, nil
}

func (a *Archive) list(ctx context.Context, prefixes ...string) (objects []Object, err error) {
	for _, prefix := range prefixes {
		for o, err := range a.store.List(ctx, prefix) {
			if err != nil {
				return nil, fmt.Errorf("list %s: %w", prefix, err)
			}
			objects = append(objects, o)
		}
	}
	return objects, nil
}

// loadRuns returns the runs, oldest first, without their segments and bases.
func (a *Archive) loadRuns(ctx context.Context) ([]*run, error) {
	objects, err := a.list(ctx, "runs/")
	if err != nil {
		return nil, err
	}
	var runs []*run
	for _, o := range objects {
		if id, ok := strings.CutSuffix(strings.TrimPrefix(o.Key, "runs/"), ".json"); ok && runNumber(id) > 0 {
			runs = append(runs, &run{id: id, object: o, unknown: true, Started: o.Modified})
		}
	}
	err = parallel(ctx, runs, func(ctx context.Context, r *run) error {
		doc, err := document[run](ctx, a, r.object)
		if doc != nil {
			id, object := r.id, r.object
			*r = *doc
			r.id, r.object, r.last = id, object, r.After.tid()
		}
		return err
	})
	slices.SortFunc(runs, compareRuns)
	return runs, err
}

// loadCatalog lists the archive. It ignores objects whose keys it does not know. It lists in the
// reverse order of writing, so that it finds the run of every object and the log before every base.
func (a *Archive) loadCatalog(ctx context.Context) (*catalog, error) {
	objects, err := a.list(ctx, "base/", "log/")
	if err != nil {
		return nil, err
	}
	c := &catalog{byID: make(map[string]*run)}
	if c.runs, err = a.loadRuns(ctx); err != nil {
		return nil, err
	}
	for _, r := range c.runs {
		c.byID[r.id] = r
	}
	var bases []*base
	for _, o := range objects {
		if path := strings.Split(o.Key, "/"); len(path) == 3 && path[0] == "log" {
			c.addSegment(o, path[1], path[2])
		} else if len(path) == 3 {
			bases = append(bases, c.addToBase(o, path[1], path[2])...)
		}
	}
	slices.SortFunc(c.runs, compareRuns)
	for _, r := range c.runs {
		slices.SortFunc(r.segments, func(a, b segment) int {
			return cmp.Or(cmp.Compare(a.after, b.after), cmp.Compare(b.through, a.through), cmp.Compare(a.Key, b.Key))
		})
	}
	return c, parallel(ctx, bases, func(ctx context.Context, b *base) error {
		m, err := document[manifest](ctx, a, b.objects[manifestName])
		if m != nil && len(m.Parts) > 0 && m.Parts[len(m.Parts)-1].Through == m.Through {
			b.manifest, b.completed = m, b.objects[manifestName].Modified
		}
		return err
	})
}

// runOf returns the run that an object belongs to. It invents a run whose document is missing,
// because ignoring its objects would make an earlier state look like the latest.
func (c *catalog) runOf(id string, o Object) *run {
	r := c.byID[id]
	if r == nil {
		r = &run{id: id, unknown: true, Started: o.Modified}
		c.byID[id], c.runs = r, append(c.runs, r)
	}
	return r
}

func (c *catalog) addSegment(o Object, runID, name string) {
	name, ok := strings.CutSuffix(name, segmentSuffix)
	f := strings.Split(name, "-")
	if !ok || runNumber(runID) == 0 || len(f) != 3 || !isHex(f[2], checksumLen) {
		return
	}
	after, err1 := storage.ParseTID(f[0])
	through, err2 := storage.ParseTID(f[1])
	if err1 != nil || err2 != nil || after >= through {
		return
	}
	r := c.runOf(runID, o)
	r.segments, r.last = append(r.segments, segment{o, after, through}), max(r.last, through)
}

// addToBase files an object of base/RUN-THROUGH-RANDOM, and returns the base if it is the manifest.
func (c *catalog) addToBase(o Object, dir, name string) []*base {
	f := strings.Split(dir, "-")
	if len(f) != 4 || runNumber(f[0]+"-"+f[1]) == 0 {
		return nil
	}
	through, err := storage.ParseTID(f[2])
	if err != nil {
		return nil
	}
	r, prefix := c.runOf(f[0]+"-"+f[1], o), "base/"+dir+"/"
	i := slices.IndexFunc(r.bases, func(b *base) bool { return b.prefix == prefix })
	if i < 0 {
		i, r.bases = len(r.bases), append(r.bases, &base{prefix: prefix, objects: make(map[string]Object)})
	}
	b := r.bases[i]
	b.objects[name], r.last = o, max(r.last, through)
	if f := strings.Split(name, "-"); len(f) == 3 && (f[0] == "verified" || f[0] == "failed") {
		if at, err := storage.ParseTID(f[1]); err == nil && (at > b.checked || at == b.checked && f[0] == "failed") {
			b.checked, b.verified = at, f[0] == "verified"
		}
	}
	if name == manifestName {
		return []*base{b}
	}
	return nil
}
