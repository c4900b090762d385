//go:build interop

package zeoclient_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoclient"
)

// packRounds is how often the mirror is packed.
const packRounds = 8

// This test packs a mirror of two Python servers and a file during commits that relink objects in
// each phase of the pack. All three must then hold the same objects. In every second round, the
// relinked objects are garbage at the pack time, which Python drops regardless of later references.
// The pack must then choose a time at which they were linked, or be refused without changes. One
// server misses a pack.
func TestPackOfMirrorOverPythonServersAndAFile(t *testing.T) {
	t.Parallel()
	dirs := map[string]string{"1": testutil.ShortDir(t), "2": testutil.ShortDir(t)}
	servers := map[string]*runzeo{"1": startRunzeo(t, dirs["1"], 1, ""), "2": startRunzeo(t, dirs["2"], 1, "")}
	cfg := raidstorage.Config{StateDir: t.TempDir(), TempDir: t.TempDir(), AutoRecover: raidstorage.AutoRecoverOff,
		Timeouts: raidstorage.Timeouts{PackSettle: 500 * time.Millisecond}}
	for _, name := range []string{"1", "2"} {
		opts := zeoclient.Options{Addresses: []string{servers[name].address}, TempDir: t.TempDir(), CacheBytes: 1 << 20}
		cfg.Backends = append(cfg.Backends, storage.Backend{Name: name, Open: func(ctx context.Context) (storage.Storage, error) {
			return zeoclient.Open(ctx, opts)
		}})
	}
	path := filepath.Join(t.TempDir(), "Data.fs")
	cfg.Backends = append(cfg.Backends, storage.Backend{Name: "file", Open: func(ctx context.Context) (storage.Storage, error) {
		return filestorage.Open(ctx, path, filestorage.Options{BlobDir: filepath.Join(filepath.Dir(path), "blobs")})
	}})
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	mirror, err := raidstorage.Open(ctx, cfg)
	if err != nil {
		t.Fatal(err)
	}
	g := &packGraph{t: t, m: mirror}
	g.grow(ctx)
	var work sync.WaitGroup
	watching, unwatch := context.WithCancel(ctx)
	work.Go(func() { // relinks garbage at each progress report of a pack
		for e := range mirror.Watch(watching) {
			if e.Kind == raidstorage.EventPack {
				g.relink(ctx, string(e.Pack.Phase))
			}
		}
	})
	pack := func(through storage.TID) error {
		commits, stop := context.WithCancel(ctx)
		work.Go(func() {
			for commits.Err() == nil {
				g.touch(ctx)
			}
		})
		defer stop()
		return mirror.Pack(ctx, storage.PackOptions{Through: through, GC: true})
	}
	refused := 0
	for n := range packRounds {
		g.grow(ctx)
		if n == packRounds/2 {
			if err := mirror.Disable(ctx, "2", "to miss a pack"); err != nil {
				t.Fatal(err)
			}
		}
		// Before this commit, the root may reference objects that an earlier pack dropped, because
		// they were linked after its cut. Python refuses to pack to such a time.
		g.advancePastPackTime(ctx)
		through := g.linked // the relinked objects were still linked then
		if n%2 == 1 {
			through = storage.MaxTID
		}
		epoch := mirror.Status().Membership.Epoch
		err := pack(through)
		if i, ok := errors.AsType[*storage.InvalidError](err); ok && through == storage.MaxTID && strings.Contains(i.Reason, "unreachable at") {
			refused++
			t.Logf("pack %d: %v", n, err)
			if status := mirror.Status(); status.Condition != raidstorage.Optimal || status.Membership.Epoch != epoch || status.Membership.Lock != nil {
				t.Errorf("after a refused pack the mirror is %v, the record %+v", status.Condition, status.Membership)
			}
			g.stopRelinking()
			g.advancePastPackTime(ctx)
			err = pack(storage.MaxTID)
		}
		if err != nil {
			t.Errorf("pack %d: %v", n, err)
		}
		if n == packRounds/2 {
			if err := mirror.Recover(ctx, "2"); err != nil {
				t.Errorf("recover: %v", err)
			}
		}
		status := mirror.Status()
		if status.Condition != raidstorage.Optimal {
			t.Fatalf("after pack %d the mirror is %v: %s", n, status.Condition, status.Reason)
		}
		t.Logf("pack %d: horizon %v, unpacked %v", n, status.Membership.PackHorizon, status.Membership.Unpacked)
	}
	unwatch()
	work.Wait()
	t.Logf("%d packs were refused", refused)
	if report, err := mirror.Verify(ctx, raidstorage.VerifyOptions{}); err != nil || report.Findings > 0 {
		t.Errorf("a verification finds %v, %v", report.Listed, err)
	}
	if status := mirror.Status(); len(status.Membership.Unpacked) > 0 || status.Membership.Lock != nil {
		t.Errorf("in the end the record is %+v", status.Membership)
	}
	if err := mirror.Close(); err != nil {
		t.Error(err)
	}
	g.compare(servers, path)
	for _, server := range servers {
		server.wantQuiet(t)
	}
}

// packGraph models the mirror's content: a root with children, and garbage.
type packGraph struct {
	t testing.TB
	m *raidstorage.Mirror

	mu       sync.Mutex // held across commits, so they cannot conflict
	next     storage.OID
	children []storage.OID
	garbage  []storage.OID // recently unlinked
	n        int
	relinked int
	linked   storage.TID // the last transaction in which all of garbage was linked
}

// commit retries, as an application would, if a pack has rewritten the root object since it was
// read (rule K6).
func (g *packGraph) commit(ctx context.Context, objects map[storage.OID]string) (tid storage.TID) {
	var err error
	for range 10 {
		tid, err = g.tryCommit(ctx, objects)
		if conflict, ok := errors.AsType[*storage.ConflictError](err); !ok || conflict.OID != 0 {
			break
		}
	}
	if err != nil {
		g.t.Errorf("commit %d: %v", g.n, err)
	}
	g.n++
	return tid
}

func (g *packGraph) tryCommit(ctx context.Context, objects map[storage.OID]string) (storage.TID, error) {
	txn, err := g.m.Begin(ctx, storage.Meta{Description: fmt.Append(nil, "commit ", g.n)})
	if err != nil {
		return 0, err
	}
	defer txn.Abort(context.WithoutCancel(ctx))
	for oid, data := range objects {
		rev, err := g.m.LoadBefore(ctx, oid, storage.MaxTID)
		if err != nil && storage.Classify(err) != storage.ClassAnswer {
			return 0, err
		}
		if err := txn.Store(ctx, oid, rev.Serial, []byte(data)); err != nil {
			return 0, err
		}
	}
	if _, err := txn.Vote(ctx); err != nil {
		return 0, err
	}
	return txn.Finish(ctx)
}

func (g *packGraph) root(refs ...storage.OID) string {
	return storagetest.Pickled(fmt.Sprint("root ", g.n), append(slices.Clone(g.children), refs...)...)
}

// grow adds children with a child of their own each, and unlinks others.
func (g *packGraph) grow(ctx context.Context) {
	g.mu.Lock()
	defer g.mu.Unlock()
	objects := map[storage.OID]string{}
	for range 20 {
		child, below := g.next+1, g.next+2
		g.next += 2
		objects[child], objects[below] = storagetest.Pickled(fmt.Sprint("child ", child), below), storagetest.Pickled(fmt.Sprint("below ", child))
		g.children = append(g.children, child)
	}
	objects[0] = g.root()
	g.linked = g.commit(ctx, objects)
	g.garbage = slices.Clone(g.children[:10])
	g.children = g.children[10:]
	g.commit(ctx, map[storage.OID]string{0: g.root()})
}

// relink references a garbage object again, as a client that had cached it might.
func (g *packGraph) relink(ctx context.Context, phase string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if len(g.garbage) == 0 {
		return
	}
	oid := g.garbage[0]
	g.garbage = g.garbage[1:]
	g.commit(ctx, map[storage.OID]string{0: g.root(oid)})
	g.t.Logf("%v was linked again in phase %s", oid, phase)
	g.relinked++
}

// stopRelinking stops relinking the current garbage.
func (g *packGraph) stopRelinking() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.garbage = nil
}

// advancePastPackTime commits until a pack time chosen now is later than all earlier transactions.
func (g *packGraph) advancePastPackTime(ctx context.Context) {
	const margin = 20 * time.Millisecond
	before := g.touch(ctx)
	for ctx.Err() == nil && g.touch(ctx).Time().Sub(before.Time()) < margin {
	}
}

// touch rewrites a child.
func (g *packGraph) touch(ctx context.Context) storage.TID {
	g.mu.Lock()
	defer g.mu.Unlock()
	child := g.children[g.n%len(g.children)]
	return g.commit(ctx, map[storage.OID]string{child: storagetest.Pickled(fmt.Sprint("child again ", g.n), child+1)})
}

// compare compares the current records of all backends, and checks that no live object is missing.
func (g *packGraph) compare(servers map[string]*runzeo, path string) {
	t := g.t
	t.Helper()
	file, err := filestorage.Open(t.Context(), path, filestorage.Options{ReadOnly: true})
	if err != nil {
		t.Fatal(err)
	}
	all := []storage.Storage{file}
	for _, name := range []string{"1", "2"} {
		all = append(all, open(t, zeoclient.Options{Addresses: []string{servers[name].address}, TempDir: t.TempDir()}))
	}
	var first map[storage.OID]string
	for i, s := range all {
		it, err := storage.Can[storage.RecordIterator](s)
		if err != nil {
			t.Fatal(err)
		}
		objects := map[storage.OID]string{}
		for rec, err := range it.CurrentRecords(t.Context(), 0) {
			if err != nil {
				t.Fatal(err)
			}
			objects[rec.OID] = fmt.Sprint(rec.TID, string(rec.Data))
		}
		if i == 0 {
			first = objects
		} else if diff := cmp.Diff(first, objects); diff != "" {
			t.Errorf("the file and server %d hold different objects:\n%s", i, diff)
		}
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	}
	for _, child := range g.children {
		if first[child] == "" || first[child+1] == "" {
			t.Errorf("child %v, or what is below it, is gone", child)
		}
	}
	if all := 2*int(g.next) + 1; len(first) >= all || g.relinked == 0 {
		t.Errorf("of %d objects %d are left, %d were linked again", all, len(first), g.relinked)
	}
	t.Logf("%d commits, %d objects left, %d linked again", g.n, len(first), g.relinked)
}

// If only undos relink objects, a pack to any time succeeds, and both backends hold the same
// objects afterwards. The workload never undoes a change of a relinked object, because Python would
// then drop the objects that it references.
func TestPacksOfABusyMirrorOfAFileAndAPythonServer(t *testing.T) {
	t.Parallel()
	const packs = 15
	server := startRunzeo(t, testutil.ShortDir(t), 1, "")
	opts := zeoclient.Options{Addresses: []string{server.address}, TempDir: t.TempDir(), CacheBytes: 1 << 20}
	path := filepath.Join(t.TempDir(), "Data.fs")
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	mirror, err := raidstorage.Open(ctx, raidstorage.Config{
		StateDir: t.TempDir(), TempDir: t.TempDir(), AutoRecover: raidstorage.AutoRecoverOff,
		Timeouts: raidstorage.Timeouts{PackSettle: 300 * time.Millisecond},
		Backends: []storage.Backend{
			{Name: "zeo", Open: func(ctx context.Context) (storage.Storage, error) { return zeoclient.Open(ctx, opts) }},
			{Name: "file", Open: func(ctx context.Context) (storage.Storage, error) {
				return filestorage.Open(ctx, path, filestorage.Options{BlobDir: filepath.Join(filepath.Dir(path), "blobs")})
			}},
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	w := &ordinaryWork{t: t, m: mirror, random: rand.New(rand.NewPCG(seeded.Seed(t), 0)), buckets: make(map[storage.OID][]storage.OID), again: make(map[storage.OID]bool)}
	for range 40 {
		w.step(ctx)
	}
	var work sync.WaitGroup
	busy, stop := context.WithCancel(ctx)
	work.Go(func() {
		for busy.Err() == nil {
			w.step(ctx)
		}
	})
	for n := range packs {
		for range 5 {
			w.step(ctx)
		}
		through := storage.MaxTID
		switch n % 3 {
		case 1: // as zeopack asks
			through = storage.TIDFromTime(time.Now())
		case 2: // as with -days
			through = storage.TIDFromTime(time.Now().Add(-time.Duration(w.upTo(500)) * time.Millisecond))
		}
		if err := mirror.Pack(ctx, storage.PackOptions{Through: through, GC: true}); err != nil {
			t.Errorf("pack %d to %v: %v", n, through, err)
		}
		if status := mirror.Status(); status.Condition != raidstorage.Optimal || len(status.Membership.Unpacked) > 0 {
			t.Fatalf("after pack %d the mirror is %v: %s, the record %+v", n, status.Condition, status.Reason, status.Membership)
		}
	}
	stop()
	work.Wait()
	t.Logf("%d commits, %d undos", w.commits, w.undos)
	if w.undos < 5 {
		t.Errorf("there were %d undos only", w.undos)
	}
	if report, err := mirror.Verify(ctx, raidstorage.VerifyOptions{}); err != nil || report.Findings > 0 {
		t.Errorf("a verification finds %v, %v", report.Listed, err)
	}
	if err := mirror.Close(); err != nil {
		t.Error(err)
	}
	server.wantQuiet(t)
}

// ordinaryWork models a tree of buckets and leaves. As in an application, each transaction adds,
// removes, moves or splits them, or undoes a change.
type ordinaryWork struct {
	t      testing.TB
	m      *raidstorage.Mirror
	random *rand.Rand

	mu      sync.Mutex // held across commits
	next    storage.OID
	buckets map[storage.OID][]storage.OID
	again   map[storage.OID]bool // linked again by an undo
	commits int
	undos   int
}

func (w *ordinaryWork) upTo(n int) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.random.IntN(n)
}

func (w *ordinaryWork) step(ctx context.Context) {
	w.mu.Lock()
	defer w.mu.Unlock()
	before := make(map[storage.OID][]storage.OID)
	for b, leaves := range w.buckets {
		before[b] = slices.Clone(leaves)
	}
	keys := slices.Sorted(maps.Keys(w.buckets))
	changed := map[storage.OID]string{}
	fresh := func(what string) storage.OID {
		w.next++
		changed[w.next] = storagetest.Pickled(fmt.Sprint(what, w.next, w.commits))
		return w.next
	}
	root := len(keys) == 0
	if root {
		w.buckets[fresh("bucket")] = nil
	} else {
		b := keys[w.random.IntN(len(keys))]
		other := keys[w.random.IntN(len(keys))]
		leaves := w.buckets[b]
		changed[b] = ""
		switch k := w.random.IntN(10); {
		case k < 4 || len(leaves) == 0:
			w.buckets[b] = append(leaves, fresh("leaf"))
		case k < 6:
			w.buckets[b] = leaves[1:]
		case k < 7:
			w.buckets[b] = leaves[1:]
			w.buckets[other] = append(w.buckets[other], leaves[0])
			changed[other] = ""
		case k < 9 && len(leaves) > 3:
			w.buckets[fresh("bucket")] = leaves[2:]
			w.buckets[b] = leaves[:2:2]
			root = true
		case len(keys) > 4:
			delete(w.buckets, b)
			delete(changed, b)
			root = true
		default:
			changed[leaves[0]] = storagetest.Pickled(fmt.Sprint("leaf again ", w.commits))
		}
	}
	for oid := range changed {
		if leaves, ok := w.buckets[oid]; ok {
			changed[oid] = storagetest.Pickled(fmt.Sprint("bucket ", w.commits), leaves...)
		}
	}
	if root {
		changed[0] = storagetest.Pickled(fmt.Sprint("root ", w.commits), slices.Sorted(maps.Keys(w.buckets))...)
	}
	g := &packGraph{t: w.t, m: w.m, n: w.commits}
	tid := g.commit(ctx, changed)
	w.commits++
	if w.commits < 40 || w.random.IntN(4) > 0 {
		return
	}
	for oid := range changed {
		if w.again[oid] {
			return
		}
	}
	txn, err := w.m.Begin(ctx, storage.Meta{Description: []byte("undo")})
	if err == nil {
		err = storage.Undo(ctx, txn, tid)
		if err == nil {
			_, err = txn.Vote(ctx)
		}
		if err == nil {
			_, err = txn.Finish(ctx)
		} else {
			_ = txn.Abort(ctx)
		}
	}
	if err == nil {
		linked := reached(w.buckets)
		for oid := range reached(before) {
			w.again[oid] = w.again[oid] || !linked[oid]
		}
		w.buckets = before
		w.undos++
	}
}

// reached returns the buckets and their leaves.
func reached(buckets map[storage.OID][]storage.OID) map[storage.OID]bool {
	all := make(map[storage.OID]bool)
	for b, leaves := range buckets {
		all[b] = true
		for _, leaf := range leaves {
			all[leaf] = true
		}
	}
	return all
}
