package histories_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
)

// mixedRun plays one history. Its goroutine commits and reads, while packs, recoveries and other
// operations may run concurrently.
type mixedRun struct {
	propTrace
	t        *testing.T
	seed     uint64
	dir      string
	kinds    []mixedKind
	cfg      raidstorage.Config // without Backends and Membership
	disks    []*mixedDisk       // configured
	spares   []*mixedDisk
	past     []*mixedDisk // replaced by another disk
	versions int
	reg      *propMembershipStore
	model    *propModel
	refs     map[string][]raidstorage.OID // references, by data
	blobs    map[string]string            // blob content, by data
	foreign  map[string]bool              // data that another program wrote

	gen     *propGen
	gens    int
	m       *raidstorage.Mirror // nil while none runs
	shown   raidstorage.TID
	ids     int
	later   sync.WaitGroup
	packing atomic.Int32 // number of running packs
	calm    bool         // no fault was injected since the last quiet period
	// unpacked is set if the disk being compared may hold records that packs dropped elsewhere.
	unpacked bool
}

func newMixedRun(t *testing.T, seed uint64, logs bool) *mixedRun {
	rng := rand.New(rand.NewPCG(seed, 0x313ed))
	n := 2 + rng.IntN(4)
	r := &mixedRun{t: t, seed: seed, dir: t.TempDir(), kinds: mixedKinds(), reg: &propMembershipStore{}, model: newPropModel(),
		refs: map[string][]raidstorage.OID{}, blobs: map[string]string{}, foreign: map[string]bool{}}
	for i := range n + 1 {
		d := r.newDisk(rng, mirrorfixture.Name(i))
		if i < n {
			r.disks = append(r.disks, d)
		} else {
			r.spares = append(r.spares, d)
		}
	}
	r.giveRoles(rng)
	full := configuredFull(r.disks)
	r.cfg = raidstorage.Config{
		WriteQuorum: 1 + min(rng.IntN(full), rng.IntN(full)),
		ReadPolicy:  raidstorage.ReadPolicy(rng.IntN(3)),
		AutoRecover: raidstorage.AutoRecover(rng.IntN(2)),
		CacheBytes:  []int64{0, 0, 2 << 10, -1}[seed%4], // the small one evicts
		RetryMin:    50 * time.Millisecond,
		RetryMax:    time.Second,
		SpareAfter:  time.Duration(1+rng.IntN(100)) * time.Millisecond,
		TempDir:     r.dir,
		Timeouts: raidstorage.Timeouts{Open: mixedTimeout, Vote: mixedTimeout, Finish: mixedTimeout, Read: mixedTimeout,
			Register: mixedTimeout, PackSettle: 20 * time.Millisecond},
	}
	r.cfg.StartQuorum = 1 + rng.IntN(r.cfg.WriteQuorum)
	if rng.IntN(2) == 0 {
		r.cfg.Scrub.Interval = time.Duration(1+rng.IntN(300)) * time.Millisecond
	}
	if logs {
		r.cfg.Logger = r.logger()
	}
	r.note("%v and the spare %v, WriteQuorum %d, StartQuorum %d, ReadPolicy %d, AutoRecover off: %v, spares after %v, scrub after %v", r.disks, r.spares,
		r.cfg.WriteQuorum, r.cfg.StartQuorum, r.cfg.ReadPolicy, r.cfg.AutoRecover == raidstorage.AutoRecoverOff, r.cfg.SpareAfter, r.cfg.Scrub.Interval)
	return r
}

// newDisk creates an empty disk of a random kind.
func (r *mixedRun) newDisk(rng *rand.Rand, name string) *mixedDisk {
	r.versions++
	d, err := newMixedDisk(r.t, r.kinds[rng.IntN(len(r.kinds))], name, r.versions, r.dir)
	if err != nil {
		r.t.Fatal(err)
	}
	return d
}

func (r *mixedRun) every() []*mixedDisk { return slices.Concat(r.disks, r.spares, r.past) }

func (r *mixedRun) pickDisk(rng *rand.Rand) *mixedDisk { return r.disks[rng.IntN(len(r.disks))] }

func (r *mixedRun) backendOn(d *mixedDisk) raidstorage.Backend {
	g := r.gen
	return raidstorage.Backend{Name: d.name, Identity: d.identity(), Role: d.role,
		Open: func(ctx context.Context) (raidstorage.Storage, error) { return d.open(ctx, g) }}
}

// start opens a mirror on the current disks. If that fails, it removes all faults and retries. The
// retry must succeed, unless another program wrote to a disk that is not in sync; then it forces a
// start from the in-sync disks.
func (r *mixedRun) start() {
	err := r.startOnce()
	if err != nil {
		r.healAll()
		// The crashed mirror may still hold locks, or have delayed updates of the record.
		for deadline := time.Now().Add(20 * time.Second); err != nil && time.Now().Before(deadline); {
			if err = r.startOnce(); err != nil && r.revertReplacements() {
				err = r.startOnce()
			}
			if _, refused := errors.AsType[*raidstorage.StartError](err); refused && slices.ContainsFunc(r.disks, func(d *mixedDisk) bool { return d.written }) {
				err = r.startOnce(r.reg.record().InSync...)
			}
		}
	}
	if err != nil {
		r.failf("the mirror does not start although nothing is wrong: %w", err)
	}
}

// revertReplacements reverts to the disks that the record knows, as an operator would if the mirror crashed
// before their replacements were filled. It reports whether there were any.
func (r *mixedRun) revertReplacements() (any bool) {
	for name, identity := range r.reg.record().Identities {
		i := slices.IndexFunc(r.disks, func(d *mixedDisk) bool { return d.name == name && d.identity() != identity })
		k := slices.IndexFunc(r.past, func(d *mixedDisk) bool { return d.identity() == identity })
		if i >= 0 && k >= 0 {
			r.note("%v is configured again instead of %v", r.past[k], r.disks[i])
			r.past[k].role = r.disks[i].role
			r.disks[i], r.past[k] = r.past[k], r.disks[i]
			any = true
		}
	}
	return any
}

func (r *mixedRun) startOnce(force ...string) error {
	r.gens++
	r.gen = newPropGen(r.gens)
	cfg := r.cfg
	cfg.Membership, cfg.Force = propLink{r.reg, r.gen}, force
	for _, d := range r.disks {
		cfg.Backends = append(cfg.Backends, r.backendOn(d))
	}
	ctx, cancel := r.bounded()
	defer cancel()
	before := r.reg.record()
	m, err := raidstorage.Open(ctx, cfg)
	r.note("open, forced to trust %v: %v", force, propShort(err))
	if err != nil {
		r.gen.kill()
		return err
	}
	r.m = m
	r.keptRoles(before)
	r.checkInvariants()
	return nil
}

// crash simulates a crash: no further call of the mirror reaches a disk or the membership store.
func (r *mixedRun) crash() {
	if r.m == nil {
		return
	}
	m := r.m
	r.m = nil
	r.kill()
	for _, t := range r.model.all {
		if t.fate == propPending {
			t.fate = propUnknown
		}
	}
	_ = m.Close() // its backends fail, so an error is expected
	r.later.Wait()
}

// kill cuts off the running mirror.
func (r *mixedRun) kill() {
	r.gen.kill()
	for _, d := range r.every() {
		d.cutOff()
	}
}

// killer returns a kill function for a fault's hook. It is safe to call concurrently with changes
// to r, and does nothing once this mirror has stopped.
func (r *mixedRun) killer() func() {
	gen, disks := r.gen, r.every()
	return func() {
		if gen.killed() {
			return
		}
		gen.kill()
		for _, d := range disks {
			d.cutOff()
		}
	}
}

// settle resolves the transactions of unknown outcome. It returns false if that is not possible
// yet.
func (r *mixedRun) settle() bool {
	r.adopt()
	if len(r.model.unsettled()) == 0 {
		return true
	}
	if r.m == nil {
		return false
	}
	ctx, cancel := r.bounded()
	defer cancel()
	txn, err := r.m.Begin(ctx, raidstorage.Meta{})
	if err == nil {
		defer txn.Abort(context.WithoutCancel(ctx))
		var v raidstorage.Vote
		if v, err = txn.Vote(ctx); err == nil { // a vote resolves in-doubt transactions
			err = r.learn(ctx, v.Last)
		}
	}
	if err != nil {
		r.note("      not settled yet: %s", propShort(err))
		r.allowed("settle", err)
	}
	return err == nil
}

// learn reads the log from the end of the model through last.
func (r *mixedRun) learn(ctx context.Context, last raidstorage.TID) error {
	if last < r.model.last() {
		r.failf("the log ends at %v, and %v was acknowledged", last, r.model.last())
	}
	var log []propLogged
	if last > r.model.last() {
		var err error
		if log, err = propLogRange(ctx, r.m, r.model.last()+1, last); err != nil {
			return err
		}
	}
	for _, l := range log {
		t := r.model.all[l.id]
		if slices.Contains(mixedAnchors(), l.id) {
			t = r.anchor(l)
		}
		switch {
		case t == nil:
			r.failf("the mirror shows the unknown transaction %q (%v)", l.id, l.tid)
			return nil
		case t.tid != 0 && t.tid != l.tid:
			r.failf("%s was reported with tid %v, but is stored with %v", t.id, t.tid, l.tid)
		}
		t.tid = l.tid
		if err := r.model.settleIn(t); err != nil {
			r.failf("%w", err)
		} else if err := r.sameRecords(t, l.records); err != nil && t.tid > r.horizon() {
			r.failf("%w", err)
		}
		r.note("      %s (%s) is in", t.id, shortTID(t.tid))
	}
	for _, t := range r.model.unsettled() {
		t.fate = propOut
		r.note("      %s (%s) is out", t.id, shortTID(t.tid))
	}
	return nil
}

// allowed fails the history if no injected fault can explain err.
func (r *mixedRun) allowed(what string, err error) {
	if r.calm {
		r.failf("%s, while all is well: %w", what, err)
	}
	if c, ok := errors.AsType[*raidstorage.ContradictionError](err); ok {
		r.failf("%s: backends that do not lie contradict each other: %w", what, c)
	}
}

func (r *mixedRun) horizon() raidstorage.TID { return r.reg.record().PackHorizon }

// uneven reports whether the mirror may refuse every undo.
func (r *mixedRun) uneven() bool {
	record := r.reg.record()
	return record.Lock != nil || slices.ContainsFunc(record.InSync, func(n string) bool { return slices.Contains(record.Unpacked, n) })
}

func (r *mixedRun) sameRecords(t *propTxn, records []raidstorage.Record) error {
	if err := t.sameRecords(records); err != nil {
		return err
	}
	for _, rec := range records {
		if err := r.sameBlob(string(rec.Data), rec.OpenBlob); err != nil {
			return fmt.Errorf("%s: %w", t.id, err)
		}
	}
	return nil
}
