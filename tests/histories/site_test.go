package histories_test

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/memstorage"
)

// In these histories the mirror has no faults, but its environment changes while it is down or
// idle. Disks are unmounted, replaced, rolled back, swapped, served alone or renamed. The
// invariants are:
//
//   - No acknowledged transaction that some disk holds disappears from all disks without an
//     operator's decision.
//   - A start serves all acknowledged transactions that reachable disks hold or that the record
//     covers. Otherwise it is refused, and the error names the backends.
//   - A backend that is reported as in sync holds what is served, also after an idle period.
//   - Only an operator has a backend filled below its mount point, or a restore to an earlier time undone.
//   - A warning reports every other older state that was overwritten, until an operator recovers it.
//   - Mounting the disks again restores the previous state.
//
// To play more histories, or to replay one:
//
//	RAIDSTORAGE_HISTORIES=10000 go test -run TestPropertySites ./tests/histories
//	RAIDSTORAGE_SEED=N          go test -run TestPropertySites ./tests/histories

// siteDisk is the content of a backend's path.
type siteDisk struct {
	propDisk
	path  string              // its identity; its name may change
	aside *memstorage.Storage // the unmounted disk, while an empty directory takes its place
	// guarded is that empty directory, as long as the mirror must not write to it.
	guarded  *memstorage.Storage
	restored siteRestore
	// renamed is set until the record knows the new name. The mirror may treat the disk as a new
	// backend, whose extra transactions only a recovery finds.
	renamed bool
}

// siteTxn is an acknowledged transaction.
type siteTxn struct {
	noted bool // a mirror that served it shut down cleanly
	gone  bool // lost with its disks, or discarded by an operator
	lost  bool // lost with its disks, and no start was forced without it
	told  bool // on a backend that was reported as diverged
	old   bool // overwritten since, so a pack may have dropped it
	was   bool // was old in a log that an operator has since discarded
}

// mayBeDropped reports whether a pack may have dropped the transaction from the served log, or from
// one that returns.
func (t *siteTxn) mayBeDropped() bool { return t.old || t.was }

// siteRun plays one history.
type siteRun struct {
	propTrace
	cfg   raidstorage.Config
	disks []*siteDisk
	reg   *propMembershipStore
	gen   *propGen
	lives int
	m     *raidstorage.Mirror // nil while the mirror is down
	txns  map[string]*siteTxn
	ids   int
	names int
	packs bool // a pack has run, so old transactions may be gone
	// packedAlone is set once a backend was packed outside the mirror; see packExternally.
	packedAlone bool
	// unclear is set once two disks were swapped or a start was forced. After a pack has dropped a
	// transaction elsewhere, the copy on such a disk looks like the work of another program.
	unclear bool
	// marksRestores is set if backups are restored with zeoraid restore -at, and not by copying files.
	marksRestores bool
}

func newSiteRun(seed uint64, logs bool) *siteRun {
	rng := rand.New(rand.NewPCG(seed, 0x517e))
	r := &siteRun{reg: &propMembershipStore{}, txns: make(map[string]*siteTxn), marksRestores: seed%3 == 0}
	for range 2 + rng.IntN(2) {
		r.disks = append(r.disks, &siteDisk{path: fmt.Sprintf("/disk%d", len(r.disks)+1)})
		r.rename(r.disks[len(r.disks)-1])
	}
	r.cfg = raidstorage.Config{
		WriteQuorum: 1, StartQuorum: 1,
		AutoRecover: raidstorage.AutoRecover(rng.IntN(2)), RetryMin: time.Second, RetryMax: 8 * time.Second,
		Timeouts: raidstorage.Timeouts{Open: 2 * time.Second, Vote: 2 * time.Second, Finish: 2 * time.Second, Read: time.Second, Register: time.Second},
	}
	if logs {
		r.cfg.Logger = r.logger()
	}
	r.note("%d disks, AutoRecover off: %v", len(r.disks), r.cfg.AutoRecover == raidstorage.AutoRecoverOff)
	return r
}

// rename gives a disk the next name, and a store if it has none.
func (r *siteRun) rename(d *siteDisk) {
	d.name = mirrorfixture.Name(r.names)
	r.names++
	if d.store == nil {
		d.store = memstorage.New(d.path)
	}
}

// start opens a mirror, and forces it to trust the backends in force, if any.
func (r *siteRun) start(force ...string) error {
	r.lives++
	if len(force) > 0 { // it may choose an empty log, which every empty directory holds
		for _, d := range r.disks {
			if d.guarded = nil; slices.Contains(force, d.name) {
				d.release()
			}
		}
	}
	r.gen = newPropGen(r.lives)
	gen := r.gen
	cfg := r.cfg
	cfg.Membership, cfg.Force = propLink{r.reg, gen}, force
	for _, d := range r.disks {
		cfg.Backends = append(cfg.Backends, raidstorage.Backend{Name: d.name, Identity: d.path,
			Open: func(ctx context.Context) (raidstorage.Storage, error) { return d.open(ctx, gen) }})
	}
	m, err := raidstorage.Open(context.Background(), cfg)
	if err != nil {
		gen.kill()
		return err
	}
	r.m = m
	propSettle()
	return nil
}

// end closes the mirror, or kills it.
func (r *siteRun) end(crash bool) {
	if r.m == nil {
		return
	}
	if crash {
		r.gen.kill()
	} else {
		served, _ := r.served()
		for _, id := range served {
			r.txns[id].noted = true
		}
	}
	if err := r.m.Close(); err != nil && !crash {
		r.failf("Close: %w", err)
	}
	r.gen.kill()
	r.m = nil
}

// log lists the ids of the transactions in a store.
func (r *siteRun) log(s raidstorage.Storage) (ids []string) {
	log, err := propLog(s)
	if err != nil {
		r.failf("a log cannot be read: %w", err)
	}
	return r.needed(log)
}

// needed lists the transactions of a log that no pack may have dropped.
func (r *siteRun) needed(log []propLogged) (ids []string) {
	for _, l := range log {
		if t := r.txns[l.id]; t == nil || !t.mayBeDropped() {
			ids = append(ids, l.id)
		}
	}
	return ids
}

// served lists the transactions that the mirror serves. It fails if no backend is left.
func (r *siteRun) served() (ids []string, ok bool) {
	log, err := propLog(r.m)
	if err != nil && r.m.Status().Condition == raidstorage.Optimal {
		r.failf("the mirror is optimal, and its log cannot be read: %w", err)
	}
	return r.needed(log), err == nil
}

func (r *siteRun) on(d *siteDisk) []string { return r.log(d.store.Another("witness")) }

// held returns the transactions that disks have, mounted or not.
func (r *siteRun) held() map[string]bool {
	all := make(map[string]bool)
	for _, d := range r.disks {
		for _, id := range r.on(d) {
			all[id] = true
		}
		if d.aside != nil {
			for _, id := range r.log(d.aside.Another("witness")) {
				all[id] = true
			}
		}
	}
	return all
}

// lose marks the transactions that no disk holds any more as gone. by names the cause; if it is
// empty, any loss fails the history.
func (r *siteRun) lose(by string) {
	held := r.held()
	for _, id := range slices.Sorted(maps.Keys(r.txns)) {
		if t := r.txns[id]; !t.gone && !t.mayBeDropped() && !held[id] {
			t.gone, t.lost = true, true
			if by == "" {
				r.failf("%s was acknowledged, and no disk has it any more", id)
				return
			}
			r.note("      %s is lost: %s", id, by)
		}
	}
}

// checkInvariants checks the invariants.
func (r *siteRun) checkInvariants() {
	propSettle()
	r.outdated()
	r.lose("")
	r.checkMountPoints()
	r.checkRestores()
	if r.m == nil || r.err != nil {
		return
	}
	served, ok := r.served()
	record := r.reg.record()
	for _, b := range r.m.Status().Backends {
		d := r.disk(b.Name)
		d.renamed = d.renamed && b.State != raidstorage.StateInSync
		if !ok || record.Told[b.Name] == 0 && (b.State != raidstorage.StateFailed || !strings.Contains(b.Reason, "diverged")) {
			continue
		}
		for _, id := range r.on(d) {
			if t := r.txns[id]; t != nil && !slices.Contains(served, id) && !t.told {
				t.told = true
				r.note("      %s was reported as diverged, with %s", b.Name, id)
			}
		}
	}
}

func (r *siteRun) disk(name string) *siteDisk {
	return r.disks[slices.IndexFunc(r.disks, func(d *siteDisk) bool { return d.name == name })]
}

// trueSync checks, after an idle period, that the backends reported as in sync really are.
func (r *siteRun) trueSync() {
	if r.m == nil || r.err != nil {
		return
	}
	served, ok := r.served()
	for _, b := range r.m.Status().Backends {
		if d := r.disk(b.Name); ok && b.State == raidstorage.StateInSync && (d.down || !slices.Equal(r.on(d), served)) {
			r.failf("%s is wrongly reported as in sync: down: %v, holds %v, the mirror serves %v", b.Name, d.down, r.on(d), served)
		}
	}
}

// sitePlay plays a history and returns its trace and the first violation.
func sitePlay(t *testing.T, seed uint64, steps []propStep, logs bool) (trace []string, err error) {
	r := newSiteRun(seed, logs)
	defer func() {
		if p := recover(); p != nil { // synctest detected a deadlock
			trace, err = r.soFar(), fmt.Errorf("%v", p)
		}
	}()
	dog := time.AfterFunc(propHistoryTimeout, func() {
		panic(fmt.Sprintf("RAIDSTORAGE_SEED=%d hangs after\n%s", seed, strings.Join(propHead(r.soFar()), "\n")))
	})
	defer dog.Stop()
	synctest.Test(t, func(*testing.T) { r.play(steps) })
	return r.soFar(), r.err
}

func siteReport(t *testing.T, seed uint64, err error) {
	t.Helper()
	steps := propShrink(propPlan(seed), 400, func(fewer []propStep) bool {
		_, err := sitePlay(t, seed, fewer, false)
		return err != nil
	})
	trace, e := sitePlay(t, seed, steps, true)
	if e != nil {
		err = e
	}
	t.Errorf("RAIDSTORAGE_SEED=%d: %v\nthe history, without what is not needed:\n%s", seed, err, strings.Join(trace, "\n"))
}

// TestForcedStartAndPackWithAnUnavailableDisk plays histories of a kind that occurs once in tens of
// thousands: a forced start, and a pack while a disk is unavailable.
func TestForcedStartAndPackWithAnUnavailableDisk(t *testing.T) {
	t.Parallel()
	for _, seed := range []uint64{23237, 35281, 37432} {
		if _, err := sitePlay(t, seed, propPlan(seed), false); err != nil {
			siteReport(t, seed, err)
		}
	}
}

// TestPropertySites plays random histories of sites.
func TestPropertySites(t *testing.T) {
	t.Parallel()
	if seed, ok := seeded.Env(t, "RAIDSTORAGE_SEED"); ok {
		trace, err := sitePlay(t, seed, propPlan(seed), true)
		if err != nil {
			siteReport(t, seed, err)
		}
		t.Logf("the whole history:\n%s", strings.Join(trace, "\n"))
		return
	}
	count, first := seeded.Histories(t, "RAIDSTORAGE_HISTORIES", seeded.Size(10, 30))
	t.Logf("%d histories from RAIDSTORAGE_SEED=%d on", count, first)
	var next atomic.Uint64
	for worker := range 2 {
		t.Run(fmt.Sprintf("worker %d", worker), func(t *testing.T) {
			t.Parallel()
			for !t.Failed() {
				n := next.Add(1) - 1
				if n >= count {
					return
				}
				if _, err := sitePlay(t, first+n, propPlan(first+n), false); err != nil {
					siteReport(t, first+n, err)
				}
			}
		})
	}
}
