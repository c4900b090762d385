package histories_test

import (
	"context"
	"fmt"
	"iter"
	"maps"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/inspect/points"
	"github.com/zeoraid/raidstorage/internal/inspect/siblings"
	"github.com/zeoraid/raidstorage/internal/replica/health"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// database is a mirror of two files.
type database struct {
	*mirrorfixture.World
	index       int
	mirror      *raidstorage.Mirror
	lastOID     raidstorage.OID
	tids        []raidstorage.TID
	voted       *dbPart
	repeats     bool // an undo or rewind has repeated old records
	unavailable bool
	packing     atomic.Bool
	cutOff      atomic.Bool              // its backends cannot be opened
	switching   atomic.Bool              // a backend has been asked to switch
	disks       int                      // how many files it has had
	paths       map[string]*atomic.Value // by backend
}

func (d *database) String() string { return string(rune('A' + d.index)) }

func (d *database) last() raidstorage.TID { return d.tids[len(d.tids)-1] }

// describe names a transaction by its position.
func (d *database) describe(tid raidstorage.TID) string {
	return fmt.Sprintf("%v#%d", d, slices.Index(d.tids, tid))
}

// dbFile is a backend that can have pack-gc false, and can stall a single pack.
type dbFile struct {
	*filestorage.Storage
	keepsAll bool
}

func (f dbFile) FindGarbage(ctx context.Context, through storage.TID, decide func(context.Context) error) ([]storage.OID, error) {
	if f.keepsAll {
		return nil, decide(ctx)
	}
	return f.Storage.FindGarbage(ctx, through, decide)
}

// beforeIterate is the context key of a func() that runs before a log is read.
type beforeIterate struct{}

func (f dbFile) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	if hook, ok := ctx.Value(beforeIterate{}).(func()); ok {
		hook()
	}
	return f.Storage.Iterate(ctx, from, through)
}

func (r *dbRun) newDatabase(index int) *database {
	d := &database{World: mirrorfixture.NewWorld(r.t, 2), index: index, paths: map[string]*atomic.Value{}}
	d.Config.Name, d.Config.AutoRecover, d.Config.RetryMin = d.String(), raidstorage.AutoRecoverOn, time.Second
	d.Config.Timeouts = raidstorage.Timeouts{Vote: 2 * dbStall, Finish: 2 * dbStall, Read: 2 * dbStall}
	d.Config.Membership = struct {
		raidstorage.Register
		raidstorage.Notebook
	}{d.Config.Membership, new(raidstorage.MemoryRegister)}
	d.Config.Logger = r.logger().With("storage", d.String())
	for i, b := range d.Config.Backends {
		d.paths[b.Name] = new(atomic.Value)
		r.newDisk(d, b.Name)
		delays := r.delays(d)
		d.Config.Backends[i].Open = func(ctx context.Context) (raidstorage.Storage, error) {
			if d.cutOff.Load() {
				return nil, mirrorfixture.ErrDown
			}
			file, err := filestorage.Open(ctx, d.paths[b.Name].Load().(string), filestorage.Options{Durability: filestorage.NoSync, PackDropOld: true})
			if err != nil {
				return nil, err
			}
			f := storagetest.Faulty(dbFile{file, r.oracle.keepsAll[index]})
			f.Inject(delays...)
			d.Connected(b.Name, f)
			return f, nil
		}
	}
	return d
}

func (r *dbRun) newDisk(d *database, backend string) {
	d.disks++
	d.paths[backend].Store(filepath.Join(r.dir, fmt.Sprintf("%v%d.fs", d, d.disks)))
}

// delays makes the steps of a pack take simulated time, so that other events fall between them.
func (r *dbRun) delays(d *database) (faults []storagetest.Fault) {
	for _, call := range []storagetest.Call{storagetest.CallFindGarbage, storagetest.CallIterate, storagetest.CallNext,
		storagetest.CallStagePack, storagetest.CallRelinked, storagetest.CallCatchUp, storagetest.CallSwitch} {
		longest := []time.Duration{dbStep / 10, dbStep, 5 * dbStep}[r.rng.IntN(3)]
		f := storagetest.Fault{Call: call, Kind: storagetest.Observe, Delay: r.upTo(longest)}
		switch call {
		case storagetest.CallNext:
			f.Chance, f.Seed = 0.05, r.rng.Uint64()
		case storagetest.CallSwitch:
			f.Hook = func() { d.switching.Store(true) }
		default:
		}
		faults = append(faults, f)
	}
	return faults
}

// start opens the mirrors, and connects them as config.Open does.
func (r *dbRun) start() {
	set, storages, ends := siblings.NewSet(), map[string]storage.Storage{}, points.Point{}
	for _, d := range r.dbs {
		d.unavailable = false
		d.cutOff.Store(false)
		siblings.Configure(&d.Config, set.Of(d.String()))
		if d == r.absent {
			siblings.Configure(&d.Config, nil)
		}
		if d.mirror = d.Start(); d != r.absent {
			storages[d.String()] = d.mirror
		}
		ends[d.String()], _ = d.mirror.LastTID(r.ctx)
	}
	tracker := points.New(ends, false)
	for _, d := range r.dbs {
		health.Of(d.mirror).(points.Tracked).Track(tracker.Mirror(d.String()))
	}
	set.Declare(r.siteMap(slices.Collect(maps.Keys(storages))))
	set.Opened(storages)
	r.watch = set.Watch()
}

// crash restarts the server. A transaction that has finished in only some databases stays so.
func (r *dbRun) crash() {
	r.disturb("crash")
	for _, d := range r.dbs {
		r.abort(d)
		d.cutOff.Store(true)
	}
	for _, d := range r.dbs {
		d.Die()
	}
	for _, d := range r.dbs {
		d.Crash(d.mirror)
	}
	r.tasks.Wait()
	_ = r.watch.Close() // it never fails
	r.start()
}

// interruptPack crashes the server while the backends of d switch to their packed files.
func (r *dbRun) interruptPack(d *database) {
	r.finishAll()
	d.switching.Store(false)
	r.startPack(r.ctx, d, r.recent(d))
	for d.packing.Load() && !d.switching.Load() {
		r.pause(dbStep / 4)
	}
	r.pause(r.upTo(dbStep))
	r.crash()
}

// overtakePack stalls a pack of d at one of its reads. Meanwhile either the deletion before the pack is
// undone, or clients commit and the other databases are packed.
func (r *dbRun) overtakePack(d *database, edits string) {
	r.finishAll()
	r.awaitPack(d)
	undo := r.rng.IntN(2) == 0
	if undo {
		own := slices.DeleteFunc(r.oracle.live(false), func(o dbObject) bool { return o.db != d.index })
		r.commit(map[dbObject][]dbRef{r.anyOf(own): nil})
		r.finishAll()
	}
	var reads atomic.Int32
	at := 1 + r.rng.Int32N(24)
	stall, resume := context.WithTimeout(r.ctx, dbStall) // the pack may hold the commit lock
	defer resume()
	r.startPack(context.WithValue(r.ctx, beforeIterate{}, func() {
		if reads.Add(1) == at {
			r.note("the pack of %v stalls at its read %d", d, at)
			<-stall.Done()
		}
	}), d, d.last())
	for d.packing.Load() && reads.Load() < at {
		r.pause(dbStep)
	}
	if undo {
		r.undo(d, d.last())
		return
	}
	for range 1 + r.rng.IntN(4) {
		r.edit(edits)
		r.finishAll()
	}
	for _, other := range r.dbs {
		if other != d {
			r.startPack(r.ctx, other, other.last())
			r.awaitPack(other)
		}
	}
}

func (r *dbRun) awaitPack(d *database) {
	for d.packing.Load() {
		r.pause(dbStep)
	}
}

// toggleOutage cuts d off from both backends, or lets it reach them again.
func (r *dbRun) toggleOutage(d *database) {
	r.finish(d)
	d.unavailable = !d.unavailable
	r.disturb("%v is unavailable: %t", d, d.unavailable)
	if d.cutOff.Store(d.unavailable); d.unavailable {
		for _, b := range d.Config.Backends {
			if f := d.Backend(b.Name); f != nil {
				f.CutOff()
			}
		}
	}
}

// toggleBackend disables a backend, which then misses the packs, or recovers it.
func (r *dbRun) toggleBackend(d *database) {
	r.finish(d)
	r.disturb("a backend of %v leaves or returns", d)
	for _, b := range d.Config.Backends {
		if state, _ := mirrorfixture.State(d.mirror, b.Name); state == raidstorage.StateDisabled {
			m := d.mirror
			r.tasks.Go(func() {
				r.note("recover %v %s: %s", d, b.Name, propShort(m.Recover(r.ctx, b.Name)))
			})
			return
		}
	}
	name := mirrorfixture.Name(r.rng.IntN(len(d.paths)))
	r.note("disable %v %s: %s", d, name, propShort(d.mirror.Disable(r.ctx, name, "test")))
}
