package histories_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// These histories link and unlink objects, and pack to random times while backends fail and the
// process crashes. Backends are also disabled, recovered, and packed outside the mirror. Every
// object reachable from the root must always be served, and all backends must be equal once the
// faults are removed. RAIDSTORAGE_PACK_HISTORIES sets the number of histories, and
// RAIDSTORAGE_PACK_SEED replays one.

func TestPropertyPacks(t *testing.T) {
	t.Parallel()
	count, first := seeded.Histories(t, "RAIDSTORAGE_PACK_HISTORIES", seeded.Size(1, 8))
	if seed, ok := seeded.Env(t, "RAIDSTORAGE_PACK_SEED"); ok {
		count, first = 1, seed
	}
	for seed := first; seed < first+count && !t.Failed(); seed++ {
		dir := t.TempDir()
		scenarioIn(t, 3, func(t *testing.T, w *mirrorfixture.World) {
			p := &packRun{World: w, seed: seed, rng: rand.New(rand.NewPCG(seed, 0x9ac)), dir: dir, aside: map[string]bool{}}
			p.play()
			if t.Failed() {
				t.Logf("RAIDSTORAGE_PACK_SEED=%d%s", seed, strings.Join(p.trace, ""))
			}
		})
	}
}

// packRun is one history.
type packRun struct {
	*mirrorfixture.World
	seed  uint64
	rng   *rand.Rand
	dir   string
	file  int // index of the file backend, or -1
	files int
	own   string // the backend that determines its own garbage
	m     *raidstorage.Mirror
	trace []string

	refs  map[raidstorage.OID][]raidstorage.OID // the references as acknowledged
	data  map[raidstorage.OID]string
	next  raidstorage.OID
	tids  []raidstorage.TID
	aside map[string]bool // backends that were packed outside the mirror
}

func (p *packRun) note(format string, args ...any) {
	p.trace = append(p.trace, "\n"+fmt.Sprintf(format, args...))
}

func (p *packRun) play() {
	p.Config.AutoRecover = raidstorage.AutoRecover(p.rng.IntN(2))
	p.Config.RetryMin = time.Second
	if p.file = p.rng.IntN(4) - 1; p.file >= 0 {
		p.Config.Backends[p.file].Open = p.openFile
	}
	if i := p.rng.IntN(4); i < 3 && i != p.file {
		p.own = mirrorfixture.Name(i)
		p.MakeZEOLike(p.own)
		p.note("%s collects its garbage itself", mirrorfixture.Name(i))
	}
	p.note("on a file: %d", p.file)
	p.refs, p.data, p.next = map[raidstorage.OID][]raidstorage.OID{}, map[raidstorage.OID]string{}, 1
	p.m = p.Start()
	p.commit()
	for range 30 {
		switch n := p.rng.IntN(20); {
		case n < 9:
			p.commit()
		case n < 14:
			p.pack()
		case n == 14:
			b := p.any()
			p.note("disable %s: %v", b, p.m.Disable(context.Background(), b, "test"))
		case n == 15:
			b := p.any()
			p.note("recover %s: %v", b, p.m.Recover(context.Background(), b))
		case n == 16:
			p.packBehind()
		case n == 17:
			p.note("death")
			p.Crash(p.m)
			p.m = p.Start()
		case n == 18:
			<-time.After(time.Minute) // simulated
		default:
			report, err := p.m.Verify(context.Background(), raidstorage.VerifyOptions{})
			p.note("verify: %v", err)
			for _, f := range report.Listed { // a backend that was cut off during a pack may still be
				if f.Kind != raidstorage.FindingUnreadable || !strings.Contains(f.Detail, storagetest.ErrInjected.Error()) {
					p.T.Errorf("a verification found %v", f)
				}
			}
		}
		p.check()
		if p.T.Failed() {
			return
		}
	}
	p.end()
}

func (p *packRun) any() string { return mirrorfixture.Name(p.rng.IntN(3)) }

// openFile opens the disk that is a file.
func (p *packRun) openFile(ctx context.Context) (raidstorage.Storage, error) {
	s, err := filestorage.Open(ctx, p.path(), filestorage.Options{Durability: filestorage.NoSync})
	if err != nil {
		return nil, err
	}
	f := storagetest.Faulty(s)
	p.Connected(mirrorfixture.Name(p.file), f)
	return f, nil
}

func (p *packRun) path() string { return filepath.Join(p.dir, fmt.Sprintf("Data%d.fs", p.files)) }

// reachable returns the objects that are reachable from the root, in order.
func (p *packRun) reachable() []raidstorage.OID {
	seen := map[raidstorage.OID]bool{}
	todo := []raidstorage.OID{0}
	for len(todo) > 0 {
		oid := todo[len(todo)-1]
		todo = todo[:len(todo)-1]
		if seen[oid] {
			continue
		}
		seen[oid] = true
		todo = append(todo, p.refs[oid]...)
	}
	return slices.Sorted(maps.Keys(seen))
}

// commit rewrites some reachable objects, with references to reachable, new and undeleted objects.
func (p *packRun) commit() {
	<-time.After(time.Duration(p.rng.IntN(100)) * time.Millisecond) // simulated
	ctx := context.Background()
	old := p.reachable()
	write := map[raidstorage.OID][]raidstorage.OID{}
	for range 1 + p.rng.IntN(2) {
		oid := old[p.rng.IntN(len(old))]
		var refs []raidstorage.OID
		for range p.rng.IntN(4) {
			if p.rng.IntN(2) == 0 {
				refs = append(refs, p.next)
				write[p.next] = nil
				p.next++
			} else if back := raidstorage.OID(p.rng.IntN(int(p.next))); p.own == "" && !slices.Contains(old, back) {
				refs = append(refs, back) // a ZEO backend cannot follow an undelete after a pack that it missed
				write[back] = nil
			} else {
				refs = append(refs, old[p.rng.IntN(len(old))])
			}
		}
		write[oid] = refs
	}
	txn, err := p.m.Begin(ctx, raidstorage.Meta{})
	data := map[raidstorage.OID]string{}
	for oid, refs := range write {
		data[oid] = storagetest.Pickled(fmt.Sprint("object ", oid, " of ", len(p.trace)), refs...)
		if err == nil {
			err = txn.Store(ctx, oid, p.Serial(p.m, oid), []byte(data[oid]))
		}
	}
	if err == nil {
		_, err = txn.Vote(ctx)
	}
	var tid raidstorage.TID
	if err == nil {
		tid, err = txn.Finish(ctx)
	}
	p.note("commit of %v: %v %v", write, tid, err)
	if err != nil {
		if raidstorage.Classify(err) != raidstorage.ClassRefusal {
			p.T.Errorf("commit: %v", err)
		}
		return
	}
	p.tids = append(p.tids, tid)
	maps.Copy(p.refs, write)
	maps.Copy(p.data, data)
}

// pack packs, possibly with an injected fault.
func (p *packRun) pack() {
	opts := raidstorage.PackOptions{Through: raidstorage.MaxTID, GC: p.rng.IntN(3) > 0}
	if p.rng.IntN(3) > 0 {
		opts.Through = p.tids[p.rng.IntN(len(p.tids))]
	}
	calls := []storagetest.Call{storagetest.CallFindGarbage, storagetest.CallPack, storagetest.CallStagePack, storagetest.CallRelinked, storagetest.CallCatchUp, storagetest.CallSwitch, storagetest.CallEndPack, storagetest.CallCurrentRecords, storagetest.CallNext, storagetest.CallLoad, storagetest.CallSize}
	fault := storagetest.Fault{Call: calls[p.rng.IntN(len(calls))], After: p.rng.IntN(3), Times: 1}
	b, died := p.any(), false
	what := "nothing"
	switch p.rng.IntN(8) {
	case 0, 1:
		what, fault.Kind = "failure", []storagetest.Kind{storagetest.Fail, storagetest.LoseReply, storagetest.Disconnect}[p.rng.IntN(3)]
	case 2:
		what, fault.Kind = "death", []storagetest.Kind{storagetest.Observe, storagetest.LoseReply}[p.rng.IntN(2)]
		fault.Hook = func() {
			died = true
			p.Die()
		}
	case 3, 4:
		what, fault.Kind, fault.Call, fault.After = "commit", storagetest.Observe, storagetest.CallStagePack, 0
		// The pack of p.own starts under the commit slot, where a commit would block.
		if b != p.own {
			fault.Hook = p.commit
		}
	case 5:
		what = "register"
		n, at, how := 0, p.rng.IntN(2), mirrorfixture.RegisterFault(1+p.rng.IntN(2))
		p.Register.On(func(raidstorage.Membership) mirrorfixture.RegisterFault {
			if n++; n == at+1 {
				return how
			}
			return mirrorfixture.RegisterWorks
		})
	case 6:
		what = "recovery"
		opts.CompareBytesPerSecond = 1 // so that the comparison is long enough to be interrupted
		defer p.recoverDuringPack(b)()
	default:
	}
	if what != "nothing" && what != "register" && what != "recovery" && p.Backend(b) != nil {
		p.Backend(b).Inject(fault)
	}
	// A backend that missed a pack and determines its own garbage may still hold references to
	// objects that the others have dropped.
	apart := p.own != "" && len(p.Record().Unpacked) > 0
	stalled := p.lacksRedundancy() // the cut then takes a backend back if the mirror needs it
	err := p.m.Pack(context.Background(), opts)
	if stalled && err != nil && strings.Contains(err.Error(), "rejoined during the pack") {
		what += ", and a backend that rejoins"
	}
	if _, differs := errors.AsType[*raidstorage.DifferenceError](err); differs && apart && (what == "nothing" || what == "recovery") {
		what = "backends apart"
	}
	p.note("pack %+v with %s (%s %v): %v", opts, what, b, fault.Call, err)
	if err != nil && (what == "nothing" || what == "recovery") && raidstorage.Classify(err) != raidstorage.ClassRefusal {
		p.T.Errorf("pack: %v", err)
	}
	p.Register.On(nil)
	if died {
		p.World.Crash(p.m)
		p.m = p.Start()
	}
	for i := range 3 {
		if f := p.Backend(mirrorfixture.Name(i)); f != nil {
			f.Clear()
		}
	}
}

// recoverDuringPack disables b, and recovers it during the next pack, perhaps while that is being
// prepared. The result waits for the recovery.
func (p *packRun) recoverDuringPack(b string) (wait func()) {
	p.note("disable %s: %v", b, p.m.Disable(context.Background(), b, "test"))
	if f := p.Backend(p.any()); f != nil {
		f.Inject(storagetest.Fault{Call: storagetest.CallStagePack, Kind: storagetest.Observe, Delay: time.Minute, Times: 1})
	}
	m, recovered := p.m, make(chan error, 1)
	time.AfterFunc(5*time.Second, func() { recovered <- m.Recover(context.Background(), b) }) // simulated
	return func() { p.note("recover %s during the pack: %v", b, <-recovered) }
}

// packBehind packs a backend that is not in sync, as an operator might.
func (p *packRun) packBehind() {
	i := p.rng.IntN(3)
	if s, _ := mirrorfixture.State(p.m, mirrorfixture.Name(i)); s != raidstorage.StateDisabled || i == p.file {
		return
	}
	opts := raidstorage.PackOptions{Through: p.tids[p.rng.IntN(len(p.tids))], GC: p.rng.IntN(2) == 0}
	err := p.Disks[i].Another("operator").Pack(context.Background(), opts)
	p.note("%s is packed behind the mirror's back %+v: %v", mirrorfixture.Name(i), opts, err)
	p.aside[mirrorfixture.Name(i)] = true
}

// check verifies that no reachable object is lost, or reported as lost.
func (p *packRun) check() {
	for _, b := range p.m.Status().Backends {
		if strings.Contains(b.Reason, "has lost the object") {
			p.T.Errorf("a recovery reports a loss that has not happened: %s", b.Reason)
		}
	}
	for _, oid := range p.reachable() {
		rev, err := p.m.LoadBefore(context.Background(), oid, raidstorage.MaxTID)
		if _, unavailable := errors.AsType[*raidstorage.UnavailableError](err); unavailable {
			return
		}
		if errors.Is(err, storagetest.ErrInjected) && p.lacksRedundancy() {
			return // the only remaining backend was cut off
		}
		if err != nil || string(rev.Data) != p.data[oid] {
			p.T.Errorf("object %v is %q, %v, want %q", oid, rev.Data, err, p.data[oid])
		}
	}
}

// lacksRedundancy reports whether fewer than two backends are in sync.
func (p *packRun) lacksRedundancy() bool {
	n := 0
	for i := range 3 {
		if s, _ := mirrorfixture.State(p.m, mirrorfixture.Name(i)); s == raidstorage.StateInSync {
			n++
		}
	}
	return n < 2
}

// end recovers all backends, packs, and compares the disks.
func (p *packRun) end() {
	ctx := context.Background()
	p.note("the end: all is made well")
	<-time.After(10 * time.Minute) // simulated; failed backends rejoin if the mirror needs them
	for i := range 3 {
		err := p.m.Recover(ctx, mirrorfixture.Name(i))
		p.note("recover %s: %v", mirrorfixture.Name(i), err)
		p.check()
		_, differs := errors.AsType[*raidstorage.DifferenceError](err)
		if differs && !p.aside[mirrorfixture.Name(i)] { // the last pack has not succeeded on the others
			p.note("pack: %v", p.m.Pack(ctx, raidstorage.PackOptions{Through: raidstorage.MaxTID, GC: true}))
			err = p.m.Recover(ctx, mirrorfixture.Name(i))
			_, differs = errors.AsType[*raidstorage.DifferenceError](err)
		}
		diverged, nothing := errors.AsType[*raidstorage.DivergedError](err)
		// After packs, a backend that was absent may share no transaction with the others.
		if differs && p.aside[mirrorfixture.Name(i)] || nothing && diverged.Common == 0 {
			if err = p.m.Disable(ctx, mirrorfixture.Name(i), "new disk"); err == nil {
				if i == p.file {
					p.files++
				}
				p.Disks[i] = memstorage.New(mirrorfixture.Name(i))
				err = p.m.Recover(ctx, mirrorfixture.Name(i))
			}
		}
		if err != nil {
			p.T.Errorf("recover %s: %v", mirrorfixture.Name(i), err)
			return
		}
	}
	p.commit()
	<-time.After(time.Minute) // simulated, so that the next tids are clearly later
	p.commit()
	through := p.tids[max(len(p.tids)-2, 0)]
	if err := p.m.Pack(ctx, raidstorage.PackOptions{Through: through, GC: true}); err != nil {
		p.T.Errorf("the last pack: %v", err)
		return
	}
	p.check()
	if r := p.Record(); len(r.Unpacked) > 0 || r.Lock != nil || len(r.Damaged) > 0 || len(r.InSync) != 3 {
		p.T.Errorf("in the end the record is %+v", r)
	}
	if report, err := p.m.Verify(ctx, raidstorage.VerifyOptions{}); err != nil || report.Findings > 0 {
		p.T.Errorf("in the end a verification finds %v, %v", report.Listed, err)
	}
	var first map[raidstorage.OID]string
	for i := range 3 {
		objects := map[raidstorage.OID]string{}
		s := raidstorage.RecordIterator(p.Backend(mirrorfixture.Name(i)))
		for rec, err := range s.CurrentRecords(ctx, 0) {
			if err != nil {
				p.T.Fatal(err)
			}
			objects[rec.OID] = fmt.Sprint(rec.TID, string(rec.Data))
		}
		if i == 0 {
			first = objects
		} else if diff := cmp.Diff(first, objects); diff != "" {
			p.T.Errorf("b1 and %s hold different objects:\n%s", mirrorfixture.Name(i), diff)
		}
	}
}
