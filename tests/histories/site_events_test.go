package histories_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/memstorage"
)

// This file holds the steps of site histories; see site_test.go.

// siteLife holds the steps while the mirror runs, and siteWorld those while it is down.
var (
	siteLife = []struct {
		weight int
		do     func(*siteRun, *rand.Rand)
	}{
		{10, (*siteRun).commit},
		{3, (*siteRun).sleep},
		{2, (*siteRun).cut},
		{2, (*siteRun).exchangeIdle},
		{2, (*siteRun).disable},
		{3, (*siteRun).recover},
		{2, (*siteRun).pack},
		{6, (*siteRun).stop},
	}
	siteWorld = []struct {
		weight int
		do     func(*siteRun, *rand.Rand)
	}{
		{4, (*siteRun).unmount},
		{5, (*siteRun).mountAll},
		{2, (*siteRun).empty},
		{2, (*siteRun).swap},
		{3, (*siteRun).restore},
		{4, (*siteRun).serveStandalone},
		{2, (*siteRun).packExternally},
		{2, (*siteRun).newName},
		{2, (*siteRun).sleep},
		{12, (*siteRun).begin},
	}
)

func (r *siteRun) play(steps []propStep) {
	for _, step := range steps {
		if r.err != nil {
			break
		}
		rng := rand.New(rand.NewPCG(step.seed, uint64(step.n)))
		kinds := siteWorld
		if r.m != nil {
			kinds = siteLife
		}
		total := 0
		for _, k := range kinds {
			total += k.weight
		}
		pick := rng.IntN(total)
		for _, k := range kinds {
			if pick -= k.weight; pick < 0 {
				r.note("%d:", step.n)
				k.do(r, rng)
				break
			}
		}
		r.checkInvariants()
	}
	if r.err == nil {
		r.finalCheck()
	}
	r.end(true)
}

func (r *siteRun) pick(rng *rand.Rand) *siteDisk { return r.disks[rng.IntN(len(r.disks))] }

// write commits a transaction to s and records it as acknowledged.
func (r *siteRun) write(s raidstorage.Storage, rng *rand.Rand) error {
	r.ids++
	id := fmt.Sprintf("t%d", r.ids)
	oid := raidstorage.OID(1 + rng.IntN(4))
	serial := raidstorage.TID(0)
	if rev, err := s.LoadBefore(context.Background(), oid, raidstorage.MaxTID); err == nil {
		serial = rev.Serial
	}
	txn, err := s.Begin(context.Background(), raidstorage.Meta{Description: []byte(id)})
	if err != nil {
		return err
	}
	if err = txn.Store(context.Background(), oid, serial, []byte(id)); err == nil {
		_, err = txn.Vote(context.Background())
	}
	if err == nil {
		_, err = txn.Finish(context.Background())
	}
	if err != nil {
		return errors.Join(err, txn.Abort(context.Background()))
	}
	r.txns[id] = &siteTxn{}
	return nil
}

func (r *siteRun) commit(rng *rand.Rand) {
	for range 1 + rng.IntN(3) {
		err := r.write(r.m, rng)
		r.note("commit t%d: %v", r.ids, propShort(err))
	}
}

func (r *siteRun) sleep(rng *rand.Rand) {
	d := time.Duration(1+rng.IntN(60)) * time.Second
	r.note("%v go by", d)
	time.Sleep(d) // simulated
}

// cut makes a disk unavailable to the running mirror, or only breaks the connection.
func (r *siteRun) cut(rng *rand.Rand) {
	d, down := r.pick(rng), rng.IntN(2) == 0
	r.note("%s is cut off, down: %v", d.name, down)
	r.gen.cut(&d.propDisk, down)
}

// exchangeIdle fails a backend while the mirror is idle, and brings it back empty or with an older
// state.
func (r *siteRun) exchangeIdle(rng *rand.Rand) {
	if r.packedAlone { // see packExternally
		return
	}
	d := r.pick(rng)
	r.gen.cut(&d.propDisk, true)
	r.older(d, rng)
	r.lose("the disk was exchanged")
	time.Sleep(time.Duration(rng.IntN(3)) * time.Second)
	d.setDown(false)
	time.Sleep(time.Minute)
	r.checkInvariants()
	r.trueSync()
}

func (d *siteDisk) setDown(down bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.down = down
}

func (r *siteRun) disable(rng *rand.Rand) {
	d := r.pick(rng)
	r.note("disable %s: %v", d.name, propShort(r.m.Disable(context.Background(), d.name, "as the test wants it")))
}

func (r *siteRun) recover(rng *rand.Rand) {
	d := r.pick(rng)
	d.release()
	r.note("recover %s: %v", d.name, propShort(r.m.RecoverWith(context.Background(), d.name, raidstorage.RecoverOptions{})))
}

func (r *siteRun) stop(rng *rand.Rand) {
	crash := rng.IntN(3) == 0
	r.note("the mirror ends, by a crash: %v", crash)
	r.end(crash)
}

// unmount removes a disk, possibly leaving an empty mount point.
func (r *siteRun) unmount(rng *rand.Rand) {
	d := r.pick(rng)
	if d.down || d.aside != nil {
		return
	}
	if rng.IntN(2) == 0 {
		r.note("%s is away", d.name)
		d.setDown(true)
		return
	}
	r.note("%s is not mounted: its directory is empty", d.name)
	d.aside, d.store = d.store, memstorage.New(d.path)
	r.guard(d)
}

// mountAll undoes unmount.
func (r *siteRun) mountAll(*rand.Rand) {
	for _, d := range r.disks {
		d.setDown(false)
		if d.aside != nil {
			d.store, d.aside = d.aside, nil // the mount hides whatever was written to the mount point
		}
	}
	r.note("all disks are mounted")
	r.lose("it was written below a mount point")
}

func (r *siteRun) empty(rng *rand.Rand) {
	d := r.pick(rng)
	r.note("%s is emptied", d.name)
	d.store = memstorage.New(d.path)
	r.lose("the disk was emptied")
}

// allCheckpointed reports whether the record covers all transactions. After a crash, the last ones may not
// be checkpointed, so an outdated disk is indistinguishable from one that lacks in-flight
// transactions.
func (r *siteRun) allCheckpointed() bool {
	for _, t := range r.txns {
		if !t.noted && !t.gone {
			return false
		}
	}
	return true
}

// swap exchanges two disks.
func (r *siteRun) swap(rng *rand.Rand) {
	if !r.allCheckpointed() || r.packedAlone {
		return
	}
	a, b := r.pick(rng), r.pick(rng)
	r.unclear = true
	r.note("%s and %s are exchanged", a.name, b.name)
	a.store, b.store = b.store, a.store
}

func (r *siteRun) restore(rng *rand.Rand) {
	if !r.allCheckpointed() || r.packedAlone {
		return
	}
	d := r.pick(rng)
	r.older(d, rng)
	r.watchRestore(d, rng)
	r.lose("a backup was restored")
}

// older replaces a disk's store with an older state, which may be empty.
func (r *siteRun) older(d *siteDisk, rng *rand.Rand) {
	log, err := propLog(d.store.Another("witness"))
	keep := rng.IntN(len(log) + 1)
	older := memstorage.New(d.path)
	if err == nil && keep > 0 {
		err = siteCopy(d.store.Another("witness"), older, log[keep-1].tid)
	}
	if err != nil {
		r.failf("copy %s: %w", d.name, err)
	}
	r.note("%s is as it was after %d of its %d transactions", d.name, keep, len(log))
	d.mu.Lock()
	defer d.mu.Unlock()
	d.store = older
}

// siteCopy copies the log of from, up to a transaction.
func siteCopy(from, to raidstorage.Storage, through raidstorage.TID) error {
	ctx := context.Background()
	for txn, err := range from.Iterate(ctx, 1, through) {
		if err != nil {
			return err
		}
		copied, err := to.Begin(ctx, txn.Meta)
		if err != nil {
			return err
		}
		for rec, err := range txn.Records {
			if err = errors.Join(err, copied.Restore(ctx, rec)); err != nil {
				return err
			}
		}
		if _, err = copied.Vote(ctx); err == nil {
			_, err = copied.Finish(ctx)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// serveStandalone serves one backend without the mirror for a while.
func (r *siteRun) serveStandalone(rng *rand.Rand) {
	d := r.pick(rng)
	if d.down || len(r.on(d)) == 0 {
		return
	}
	d.release()
	time.Sleep(time.Duration(1+rng.IntN(20)) * time.Second) // a server takes a while to start
	if !r.allCheckpointed() || r.lives > 1 {
		// Each crash or quick restart reserves a few more seconds of tids for the mirror.
		time.Sleep(time.Duration(r.lives) * 20 * time.Second)
	}
	for range 1 + rng.IntN(4) {
		if err := r.write(d.store.Another("alone"), rng); err != nil {
			r.failf("%s alone: %w", d.name, err)
		}
		r.note("%s alone gets t%d", d.name, r.ids)
	}
	time.Sleep(time.Second) // otherwise the next commit elsewhere gets the same tid
}

// newName renames a backend in the configuration.
func (r *siteRun) newName(rng *rand.Rand) {
	d := r.pick(rng)
	old := d.name
	r.rename(d)
	d.restored.watched = d.restored.watched && d.restored.marker != "" // the record may not recognize it
	d.renamed = r.lives > 0
	r.note("%s is called %s now", old, d.name)
}

// finalCheck mounts all disks, makes the decisions that need an operator, and checks that all backends
// are complete and equal.
func (r *siteRun) finalCheck() {
	r.note("finale")
	rng := rand.New(rand.NewPCG(1, 1))
	if r.m != nil {
		r.end(false)
	}
	r.mountAll(rng)
	for try := 0; r.m == nil && r.err == nil; try++ {
		if r.begin(rng); try > 100 {
			r.failf("the mirror never starts again")
		}
	}
	if r.err != nil {
		return
	}
	time.Sleep(time.Minute)
	r.checkInvariants()
	r.trueSync()
	for _, b := range r.m.Status().Backends {
		if b.State != raidstorage.StateInSync && r.err == nil {
			r.recoverByAnyMeans(b.Name)
		}
	}
	if r.err != nil {
		return
	}
	if err := r.write(r.m, rng); err != nil {
		r.failf("a commit fails although all is well: %w", err)
	}
	propSettle()
	served, _ := r.served()
	for _, d := range r.disks {
		if log := r.on(d); !slices.Equal(log, served) {
			r.failf("in the end %s has %v, and served is %v", d.name, log, served)
		}
	}
	for id, t := range r.txns {
		if !t.gone && !t.mayBeDropped() && !slices.Contains(served, id) {
			r.failf("in the end %s is missing", id)
		}
	}
}

// recoverByAnyMeans recovers a backend, using any means that an operator has.
func (r *siteRun) recoverByAnyMeans(name string) {
	r.disk(name).release()
	err := r.m.RecoverWith(context.Background(), name, raidstorage.RecoverOptions{Rollback: true})
	r.note("bring back %s: %v", name, propShort(err))
	diverged, ok := errors.AsType[*raidstorage.DivergedError](err)
	if ok && diverged.Common == 0 { // a rollback cannot fix a different database
		d := r.disk(name)
		r.gen.cut(&d.propDisk, true)
		d.mu.Lock()
		d.store, d.down = memstorage.New(d.path), false
		d.mu.Unlock()
		time.Sleep(20 * time.Second)
		_ = r.m.RecoverWith(context.Background(), name, raidstorage.RecoverOptions{}) // detects that the old disk is gone
		err = r.m.RecoverWith(context.Background(), name, raidstorage.RecoverOptions{})
	}
	if err != nil {
		r.failf("%s cannot be recovered although nothing is wrong: %w", name, err)
	}
	r.lose("an operator had it cut off")
}
