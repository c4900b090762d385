package archive

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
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
	Adopt   bool      `json:"adopt,omitempty"`   // not a run, but a change of owner
	Claimed bool      `json:"claimed,omitempty"` // that change was not made by an operator
	Root    string    `json:"root,omitempty"`    // the first run of its ancestry, if it has a parent
	Parent  string    `json:"parent,omitempty"`  // the run that it continues
	After   hexTID    `json:"after"`             // the transaction after which its log starts
	// AllBlobs is false for release 0.3.0, which did not find the blobs of encrypted records on a server.
	AllBlobs bool `json:"all_blobs,omitempty"`
	// AnswerPoll is how often its server looks for claims. ClaimPoll repeats it if the server may be
	// replaced without an operator. Release 0.4.0 wrote only ClaimPoll.
	AnswerPoll time.Duration `json:"answer_poll_ns,omitempty"`
	ClaimPoll  time.Duration `json:"claim_poll_ns,omitempty"`
	Mounts     []string      `json:"mounts,omitempty"`
	Former     []string      `json:"former,omitempty"` // see formerOwners
	// Undecided names the last run of each timeline that the source lacks without an operator's decision.
	Undecided []string `json:"undecided,omitzero"`
	// Blocking names those of them because of which its server refuses commits.
	Blocking []string `json:"blocking,omitempty"`
	// Generation is nil up to release 0.7.0, and lacks an ID if the source had none.
	Generation *generation `json:"generation,omitempty"`

	generation generation // with what it inherits
	id         string
	document   document
	unknown    bool      // its document is missing or damaged
	segments   []segment // by after, then longest first
	bases      []*base
	last       storage.TID // the end of its log
}

func (r *run) root() string { return cmp.Or(r.Root, r.id) }

// poll returns how often the server of r looks for claims, or 0 if it does not.
func (r *run) poll() time.Duration { return cmp.Or(r.AnswerPoll, r.ClaimPoll) }

// lastUpload returns when the last transaction of r was first stored in a segment, or zero.
func (r *run) lastUpload() (at time.Time) {
	for _, seg := range r.segments {
		if seg.through == r.last && (at.IsZero() || seg.Modified.Before(at)) {
			at = seg.Modified
		}
	}
	return at
}

// committedAfter reports whether r has archived a transaction that was committed after later had started. Both clocks
// must agree: a fenced leader uploads late what it committed in time, and tids can be ahead of the clock.
func (r *run) committedAfter(later *run) bool {
	return r.uploadedAfter(later) && r.last.Time().After(later.Started)
}

// hasHistory reports whether r is a run, and not a change of owner or an empty run of which nothing is known.
func (r *run) hasHistory() bool { return !r.Adopt && (!r.unknown || r.last != 0) }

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
	// Sequence orders the bases of a timeline that a store's coarse clock cannot.
	Sequence int `json:"sequence,omitempty"`
	// Accepted lists the blobs for which earlier segments may name contents that an operator has replaced.
	Accepted []acceptedBlob `json:"accepted,omitempty"`
}

type part struct {
	Name    string `json:"name"`
	Through hexTID `json:"through"`
	Size    int64  `json:"size,omitempty"` // as stored
}

// base is the objects below one base/ prefix.
type base struct {
	*manifest  // nil if the base is incomplete
	prefix     string
	through    storage.TID       // from the prefix
	run        uint64            // the number of the run that started it
	generation generation        // of that run
	document   document          // the manifest
	objects    map[string]Object // by name
	completed  time.Time
	checked    storage.TID // the time of the latest verification
	verified   bool        // it succeeded
	marker     Object      // which records it
	result     result      // the contents of the marker
}

// result is the contents of the object that records a verification.
type result struct {
	Run       string    `json:"run,omitempty"` // whose history ended with TID
	TID       hexTID    `json:"tid"`
	Error     string    `json:"error,omitempty"`
	Damaged   []string  `json:"damaged,omitempty"`   // the keys of the objects that caused the error
	Differing []blobUse `json:"differing,omitempty"` // the source no longer has their contents
	Disputed  []dispute `json:"disputed,omitempty"`
	Compared  uint64    `json:"compared,omitempty"` // see catalog.compared
	// Comparing is set while Compared holds only for the log and some of the blobs.
	Comparing *comparison `json:"comparing,omitempty"`
}

// from returns the first transaction that can be restored with b.
func (b *base) from() storage.TID { return max(b.First, b.Horizon).tid() }

// isLate reports whether a pack after the time at may have removed data from b. at is 0 for the present.
func (b *base) isLate(at storage.TID) bool {
	completed := b.completed
	if completed.IsZero() { // it has lost its manifest
		completed = b.lastWrite()
	}
	return at != 0 && b.Horizon != 0 && storage.TIDFromTime(completed) > at
}

func (b *base) failed() bool { return b.checked != 0 && !b.verified }

// failure returns the recorded failure of the latest verification, or nil.
func (b *base) failure() error {
	if !b.failed() {
		return nil
	}
	return fmt.Errorf("base %s failed its verification: %.500s", b.prefix, cmp.Or(b.result.Error, "the cause is unknown"))
}

// interrupted reports whether b has never been complete, as far as its objects show.
func (b *base) interrupted() bool { return len(b.document.objects()) == 0 && b.checked == 0 }

// lastWrite returns the time of the newest part of b.
func (b *base) lastWrite() (at time.Time) {
	for _, o := range b.allParts() {
		if o.Modified.After(at) {
			at = o.Modified
		}
	}
	return at
}

// catalog is a snapshot of an archive, without its blobs.
type catalog struct {
	runs       []*run // oldest first
	byID       map[string]*run
	generation generation // of the last run
}

// putRun names r after the existing runs, and stores it.
func (a *Archive) putRun(ctx context.Context, r *run, existing []*run) error {
	r.id, r.Started = fmt.Sprintf("%08d-%s", nextRunNumber(existing), randomName()[:8]), time.Now().UTC()
	return a.putDocument(ctx, runKey(r.id), r)
}

func nextRunNumber(existing []*run) uint64 {
	if len(existing) == 0 {
		return 1
	}
	return runNumber(existing[len(existing)-1].id) + 1
}

func runKey(id string) string { return "runs/" + id + ".json" }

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

// listRuns returns a catalog of the runs, in any order. They are unknown until they are read.
func (a *Archive) listRuns(ctx context.Context) (*catalog, error) {
	objects, err := a.list(ctx, "runs/")
	if err != nil {
		return nil, err
	}
	c := &catalog{byID: make(map[string]*run)}
	for _, o := range objects {
		id, ok := strings.CutSuffix(strings.TrimPrefix(o.Key, "runs/"), ".json")
		if i := strings.LastIndexByte(id, '-'); !ok && i > 0 {
			id, ok = id[:i], strings.HasSuffix(id, copySuffix)
		}
		if ok && runNumber(id) > 0 {
			c.runOf(id, o).document.add(o)
		}
	}
	return c, nil
}

// readRun replaces r with the contents of its document, if that is usable.
func (a *Archive) readRun(ctx context.Context, r *run) error {
	doc := run{id: r.id}
	err := a.readDocument(ctx, &r.document, &doc)
	doc.document, doc.last = r.document, doc.After.tid()
	if r.document.data != nil {
		*r = doc
	}
	return err
}

// loadRuns returns the runs, oldest first, without their segments and bases.
func (a *Archive) loadRuns(ctx context.Context) ([]*run, error) {
	c, err := a.listRuns(ctx)
	if err != nil {
		return nil, err
	}
	err = parallel(ctx, c.runs, a.readRun)
	slices.SortFunc(c.runs, compareRuns)
	return c.runs, err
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
	c.addData(objects)
	slices.SortFunc(c.runs, compareRuns)
	var bases []*base
	expired := true // release 0.3.0 expires a run without its copy
	for i, r := range c.runs {
		if expired = expired && r.document.original.Key == "" && len(r.segments)+len(r.bases) == 0; expired {
			r.document.damage = nil
		}
		slices.SortFunc(r.segments, func(a, b segment) int {
			return cmp.Or(cmp.Compare(a.after, b.after), cmp.Compare(b.through, a.through), cmp.Compare(a.Key, b.Key))
		})
		c.inferParent(r, c.runs[:i])
		bases = append(bases, r.bases...)
	}
	c.inheritGenerations()
	if err := parallel(ctx, bases, a.readBase); err != nil {
		return nil, err
	}
	for _, b := range bases { // nothing else shows the loss of the last segments
		if r := c.byID[b.result.Run]; r != nil {
			r.last = max(r.last, b.result.TID.tid())
		}
	}
	return c, nil
}

// readBase reads the manifest of b, and the result of its latest verification.
func (a *Archive) readBase(ctx context.Context, b *base) error {
	m := new(manifest)
	if err := a.readDocument(ctx, &b.document, m); err != nil {
		return err
	}
	if b.document.data != nil && len(m.Parts) > 0 && m.Parts[len(m.Parts)-1].Through == m.Through {
		b.manifest, b.completed = m, b.document.stored()
	}
	marker := document{key: b.marker.Key, original: b.marker}
	err := a.readDocument(ctx, &marker, &b.result)
	if !strings.HasSuffix(marker.key, markerSuffix(marker.data)) {
		b.result.Run = "" // a corrupt tid would look like a gap
	}
	return err
}

// markerSuffix returns the end of the key of a result, which is a checksum.
func markerSuffix(data []byte) string {
	sum := sha256.Sum256(data)
	return fmt.Sprintf("-%x.json", sum[:4])
}

// inferParent bridges a run whose document is lost, which has no copy in an archive of release 0.3.0.
// The earlier run that ends where r starts has the same history, because no tid is reused.
func (c *catalog) inferParent(r *run, earlier []*run) {
	if r.unknown && len(r.segments) > 0 {
		r.After = hexTID(r.segments[0].after)
	} else if parent := c.byID[r.Parent]; r.Parent == "" || parent != nil && parent.hasHistory() {
		return
	}
	after := r.After.tid()
	for _, parent := range slices.Backward(earlier) {
		endsThere := func(s segment) bool { return s.through == after }
		if parent.hasHistory() && (parent.last == after || slices.ContainsFunc(parent.segments, endsThere)) {
			r.Parent, r.Root = parent.id, cmp.Or(r.Root, parent.root())
			return
		}
	}
}

// runOf returns the run that an object belongs to. It invents a run whose document is missing,
// because ignoring its objects would make an earlier state look like the latest.
func (c *catalog) runOf(id string, o Object) *run {
	r := c.byID[id]
	if r == nil {
		r = &run{id: id, unknown: true, Started: o.Modified}
		r.document = document{key: runKey(id), damage: damaged(runKey(id), "it is missing")}
		c.byID[id], c.runs = r, append(c.runs, r)
	}
	return r
}

// parseSegment parses a name of the form AFTER-THROUGH-CHECKSUM.tar.zst.
func parseSegment(o Object, name string) (segment, bool) {
	name, ok := strings.CutSuffix(name, segmentSuffix)
	f := strings.Split(name, "-")
	if !ok || len(f) != 3 || !isHex(f[2], checksumLen) {
		return segment{}, false
	}
	after, err1 := storage.ParseTID(f[0])
	through, err2 := storage.ParseTID(f[1])
	return segment{o, after, through}, err1 == nil && err2 == nil
}

// addData files the objects below log/ and base/.
func (c *catalog) addData(objects []Object) {
	for _, o := range objects {
		if path := strings.Split(o.Key, "/"); len(path) == 3 && path[0] == "log" {
			c.addSegment(o, path[1], path[2])
		} else if len(path) == 3 {
			c.addToBase(o, path[1], path[2])
		}
	}
}

func (c *catalog) addSegment(o Object, runID, name string) {
	if s, ok := parseSegment(o, name); ok && runNumber(runID) != 0 && s.after < s.through {
		r := c.runOf(runID, o)
		r.segments, r.last = append(r.segments, s), max(r.last, s.through)
	}
}

// addToBase files an object of base/RUN-THROUGH-RANDOM.
func (c *catalog) addToBase(o Object, dir, name string) {
	f := strings.Split(dir, "-")
	if len(f) != 4 || runNumber(f[0]+"-"+f[1]) == 0 {
		return
	}
	through, err := storage.ParseTID(f[2])
	if err != nil {
		return
	}
	r, prefix := c.runOf(f[0]+"-"+f[1], o), "base/"+dir+"/"
	i := slices.IndexFunc(r.bases, func(b *base) bool { return b.prefix == prefix })
	if i < 0 {
		i, r.bases = len(r.bases), append(r.bases, &base{
			prefix:   prefix,
			run:      runNumber(r.id),
			through:  through,
			document: document{key: prefix + manifestName},
			objects:  make(map[string]Object),
		})
	}
	b := r.bases[i]
	b.objects[name], r.last = o, max(r.last, through)
	if f := strings.Split(name, "-"); len(f) == 3 && (f[0] == "verified" || f[0] == "failed") {
		if at, err := storage.ParseTID(f[1]); err == nil && (at > b.checked || at == b.checked && f[0] == "failed") {
			b.checked, b.verified, b.marker = at, f[0] == "verified", o
		}
	}
	if name == manifestName || strings.HasSuffix(name, copySuffix) {
		b.document.add(o)
	}
}
