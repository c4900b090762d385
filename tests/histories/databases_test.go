package histories_test

import (
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/inspect/sites"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storagetest"
)

// These histories create, link, move and delete objects in the databases of one or two sites, and undo and rewind,
// while the mirrors are being packed. Transactions finish in their databases at different times, backends
// miss packs, mirrors become unavailable, and the server crashes. Every revision that a client can still
// reach must be served, and two rounds of packs must remove all other objects. Objects with equal oids may stay only
// if the sites are not declared, or with a mistake.
// RAIDSTORAGE_PACK_HISTORIES sets the number of histories, and RAIDSTORAGE_PACK_SEED replays one.

const (
	dbStep         = 100 * time.Millisecond // the usual simulated time between two events
	dbStall        = 30 * time.Second       // the longest for which a pack is stalled
	dbRecoveryTime = 30 * time.Second       // for failed backends to return, and interrupted packs to be repeated
)

func TestPropertyDatabases(t *testing.T) {
	t.Parallel()
	count, first := seeded.Histories(t, "RAIDSTORAGE_PACK_HISTORIES", seeded.Size(4, 12))
	if seed, ok := seeded.Env(t, "RAIDSTORAGE_PACK_SEED"); ok {
		count, first = 1, seed
	}
	dir := testutil.MemoryDir(t)
	for seed := first; seed < first+count && !t.Failed(); seed++ {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 24*time.Hour)
			r := &dbRun{t: t, ctx: ctx, rng: rand.New(rand.NewPCG(seed, 0xdb5)), dir: dir, declaration: seed % declarationKinds}
			defer func() {
				cancel()
				for _, d := range r.dbs {
					r.abort(d)
				}
				r.tasks.Wait()
				_ = r.watch.Close() // it never fails
				if r.failed() || t.Failed() {
					t.Errorf("%s\nRAIDSTORAGE_PACK_SEED=%d: %v", strings.Join(r.soFar(), "\n"), seed, r.err)
				}
			}()
			r.play()
		})
		if err := errors.Join(os.RemoveAll(dir), os.Mkdir(dir, 0o700)); err != nil {
			t.Fatal(err)
		}
	}
}

// dbRun is one history.
type dbRun struct {
	propTrace
	t   *testing.T
	ctx context.Context
	rng *rand.Rand
	dir string

	dbs          []*database
	clientNames  []string
	siteOf       []int // by database
	declaration  uint64
	declared     []sites.Site
	absent       *database // it is not among the siblings
	dangled      bool
	watch        io.Closer
	oracle       dbOracle
	commits      int
	lateFinishes int            // in percent
	tasks        sync.WaitGroup // packs and recoveries
	disturbed    atomic.Bool    // there was a fault, which excuses errors but no loss
}

func (r *dbRun) play() {
	r.chooseSites()
	n := len(r.siteOf)
	r.oracle = dbOracle{keepsAll: make([]bool, n), revisions: map[dbObject][]dbRevision{}}
	r.oracle.keepsAll[r.rng.IntN(n)] = r.rng.IntN(6) == 0
	r.note("pack-gc false: %v; the client's names: %v", r.oracle.keepsAll, r.clientNames)
	roots := map[dbObject][]dbRef{}
	for i := range n {
		r.dbs, roots[dbObject{db: i}] = append(r.dbs, r.newDatabase(i)), nil
	}
	r.start()
	r.commit(roots)
	// Each history has its own mix, because a race needs many events of few kinds.
	growth := r.choose("ccx", "cxx", "c")
	edits := r.choose("cccmmmddlw", "cxxmmdddl", "m", "mmmmc", "xdd")
	events := r.choose("eeeeeppuf", "eeeppuuuf", "eeeeeppppf", "eeeeppurf") + r.choose("", "", "b", "o", "ci", "eeeea", "eeppfboci")
	steps := 50
	if r.rng.IntN(3) == 0 {
		growth, edits, events, steps = "x", r.choose("m", "xxd"), "es", 24
	}
	for range 10 {
		r.edit(growth)
		r.pause(time.Millisecond)
	}
	r.lateFinishes = []int{0, 10, 40}[r.rng.IntN(3)]
	for ; steps > 0 && !r.failed(); steps-- {
		r.event(events[r.rng.IntN(len(events))], edits)
		r.pause(r.upTo(2 * dbStep))
		r.check()
	}
	if !r.failed() {
		r.end()
	}
}

func (r *dbRun) event(kind byte, edits string) {
	switch d := r.dbs[r.rng.IntN(len(r.dbs))]; kind {
	case 'e':
		r.edit(edits)
	case 'f':
		r.finishAll()
	case 'u':
		r.undo(d, r.recent(d))
	case 'r':
		r.rewind(d)
	case 'p':
		r.startPack(r.ctx, d, r.recent(d))
	case 's':
		r.overtakePack(d, edits)
	case 'b':
		r.toggleBackend(d)
	case 'o':
		if i := slices.IndexFunc(r.dbs, func(d *database) bool { return d.unavailable }); i >= 0 {
			d = r.dbs[i]
		}
		r.toggleOutage(d)
	case 'c':
		r.crash()
	case 'a':
		r.packWithout(d)
	case 'i':
		r.interruptPack(d)
	}
}

func (r *dbRun) choose(among ...string) string { return among[r.rng.IntN(len(among))] }

func (r *dbRun) upTo(d time.Duration) time.Duration { return 1 + time.Duration(r.rng.Int64N(int64(d))) }

// pause lets simulated time pass, and returns when the server is blocked.
func (r *dbRun) pause(d time.Duration) {
	<-time.After(d)
	synctest.Wait()
}

func (r *dbRun) finishAll() {
	for _, d := range r.dbs {
		r.finish(d)
	}
}

func (r *dbRun) disturb(format string, args ...any) {
	r.disturbed.Store(true)
	r.note(format, args...)
}

func (r *dbRun) unlessDisturbed(d *database, what string, err error) {
	if r.note("%s in %v: %s", what, d, propShort(err)); err != nil && !r.disturbed.Load() {
		r.failf("%s in %v failed without a fault: %v", what, d, err)
	}
}

// startPack packs d while the history continues, unless it is being packed.
func (r *dbRun) startPack(ctx context.Context, d *database, through raidstorage.TID) {
	if d.packing.Swap(true) {
		return
	}
	m := d.mirror
	what := "pack to " + d.describe(through)
	r.note("%s begins", what)
	r.tasks.Go(func() {
		defer d.packing.Store(false)
		r.unlessDisturbed(d, what, m.Pack(ctx, raidstorage.PackOptions{Through: through, GC: true}))
	})
}

// floors returns the times up to which the mirrors refuse views, undos and rewinds.
func (r *dbRun) floors() (floors []raidstorage.TID) {
	for _, d := range r.dbs {
		floors = append(floors, d.Record().PackHorizon)
	}
	return floors
}

// check loads every revision that a client can reach, now or after undos and rewinds.
func (r *dbRun) check() {
	r.noteDangling()
	r.checkWarnings()
	floors := r.floors()
	for _, o := range r.oracle.reachable(floors, false) {
		d := r.dbs[o.db]
		for _, want := range r.oracle.since(o, floors[o.db]) {
			if want.data == "" || d.unavailable {
				continue
			}
			got, err := d.mirror.LoadBefore(r.ctx, o.oid, max(want.tid, floors[o.db])+1)
			if isCutOff(err) && r.disturbed.Load() {
				continue
			}
			if err != nil || string(got.Data) != want.data {
				r.failf("%v of %s is %q, %v; want %q", o, d.describe(want.tid), got.Data, err, want.data)
			}
		}
	}
}

// end removes all faults, and packs twice without a commit.
func (r *dbRun) end() {
	r.finishAll()
	for _, d := range r.dbs {
		if d.unavailable {
			r.toggleOutage(d)
		}
	}
	r.tasks.Wait()
	if r.disturbed.Load() {
		r.pause(dbRecoveryTime)
	}
	for _, d := range r.dbs {
		for _, b := range d.Config.Backends {
			r.recoverBackend(d, b.Name)
		}
	}
	hadFaults := r.disturbed.Swap(false)
	r.check()
	rounds := append(r.rng.Perm(len(r.dbs)), r.rng.Perm(len(r.dbs))...)
	if r.declaration == lineForgotten { // only the forgotten storage's own pack can break a cycle through it
		rounds = append(rounds, r.rng.Perm(len(r.dbs))...)
	}
	for _, i := range rounds {
		r.finalPack(r.dbs[i], hadFaults)
		r.check()
	}
	needed, allowed := r.oracle.live(false), r.oracle.live(!r.isExact())
	for _, o := range r.oracle.objects {
		for _, b := range r.dbs[o.db].Config.Backends {
			_, err := r.dbs[o.db].Backend(b.Name).LoadBefore(r.ctx, o.oid, raidstorage.MaxTID)
			if err == nil && !slices.Contains(allowed, o) || err != nil && slices.Contains(needed, o) {
				r.failf("after two rounds, %v on %s: %s; in use are %v", o, b.Name, propShort(err), needed)
			}
		}
	}
}

// finalPack packs the whole history of d.
//
// If a crash has interrupted a pack between its switches, a new reference to an equal oid in a third database can
// keep what one backend has left over. Nothing shows that the other is right, so the pack demands a new disk for it.
func (r *dbRun) finalPack(d *database, hadFaults bool) {
	opts := raidstorage.PackOptions{Through: raidstorage.MaxTID, GC: true}
	err := d.mirror.Pack(r.ctx, opts)
	if differs := r.differsInGarbage(d, err); differs != nil && differs.Serial == 0 && hadFaults && len(r.dbs) > 2 {
		r.pause(dbRecoveryTime)
		err = errors.Join(r.replaceDisk(d, differs.Backend), d.mirror.Pack(r.ctx, opts))
	}
	r.unlessDisturbed(d, "final pack", err)
}

// differsInGarbage returns err if it is about an object of d that no client can reach.
func (r *dbRun) differsInGarbage(d *database, err error) *raidstorage.DifferenceError {
	differs, ok := errors.AsType[*raidstorage.DifferenceError](err)
	if !ok || slices.Contains(r.oracle.reachable(r.floors(), false), dbObject{d.index, differs.OID}) {
		return nil
	}
	return differs
}

// recoverBackend returns a backend to its mirror. That takes a new disk if packs have left no transaction
// in common, or if an undo of garbage has restored a reference to what they have removed (rule K9).
func (r *dbRun) recoverBackend(d *database, name string) {
	err := d.mirror.Recover(r.ctx, name)
	if isCutOff(err) { // the mirror has only now noticed an outage
		r.pause(dbRecoveryTime)
		err = d.mirror.Recover(r.ctx, name)
	}
	diverged, _ := errors.AsType[*raidstorage.DivergedError](err)
	unrelated := diverged != nil && diverged.Common == 0
	relinked := d.repeats && r.differsInGarbage(d, err) != nil
	if unrelated || relinked {
		err = r.replaceDisk(d, name)
	}
	if err != nil {
		r.failf("recover %v %s: %v", d, name, err)
	}
}

func (r *dbRun) replaceDisk(d *database, name string) error {
	err := d.mirror.Disable(r.ctx, name, "new disk")
	r.newDisk(d, name)
	return errors.Join(err, d.mirror.Recover(r.ctx, name))
}

func isCutOff(err error) bool {
	return errtype.Is[*raidstorage.UnavailableError](err) || errors.Is(err, storagetest.ErrInjected)
}
