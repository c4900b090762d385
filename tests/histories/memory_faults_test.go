package histories_test

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// This file holds the steps for faults, crashes and operator commands.

// propStep is one step of a history. Its effect depends only on its seed and the current state, so
// steps can be removed to shrink a history.
type propStep struct {
	seed uint64
	n    int
}

// propSteps are the kinds of steps with their weights.
var propSteps = []struct {
	weight int
	do     func(*propRun, *rand.Rand)
}{
	{34, (*propRun).commit},
	{14, (*propRun).read},
	{8, (*propRun).lists},
	{14, (*propRun).fault},
	{4, (*propRun).cutOff},
	{4, (*propRun).reconnect},
	{5, (*propRun).membershipStoreFault},
	{4, (*propRun).crashNow},
	{4, (*propRun).crashSoon},
	{3, (*propRun).disable},
	{6, (*propRun).recover},
	{8, (*propRun).sleep},
	{3, (*propRun).quiet},
	{1, (*propRun).replace},
}

// play runs the steps and the final checks.
func (r *propRun) play(steps []propStep) {
	total := 0
	for _, s := range propSteps {
		total += s.weight
	}
	for _, step := range steps {
		if r.err != nil {
			break
		}
		rng := rand.New(rand.NewPCG(step.seed, uint64(step.n)))
		if r.m == nil && rng.IntN(8) > 0 {
			r.start()
		}
		if r.lies.changes && rng.IntN(5) == 0 {
			r.note("%d:", step.n)
			propChangeSteps[rng.IntN(len(propChangeSteps))](r, rng)
			r.checkInvariants()
			continue
		}
		pick := rng.IntN(total)
		for _, s := range propSteps {
			if pick -= s.weight; pick < 0 {
				r.note("%d:", step.n)
				s.do(r, rng)
				break
			}
		}
		if r.m != nil && r.gen.killed() {
			r.note("      the mirror crashed")
			r.crash()
		}
		r.checkInvariants()
	}
	if r.err == nil {
		r.finalCheck()
	}
	r.endAll()
}

// running reports whether a mirror is running.
func (r *propRun) running() bool { return r.m != nil && !r.gen.killed() }

func (r *propRun) pickDisk(rng *rand.Rand) *propDisk { return r.disks[rng.IntN(len(r.disks))] }

// fault makes one backend fail soon.
func (r *propRun) fault(rng *rand.Rand) {
	d := r.pickDisk(rng)
	r.calm = false
	if rng.IntN(8) == 0 {
		d.mu.Lock()
		d.failOpens, d.hangOpens = rng.IntN(3), rng.IntN(2)
		r.note("%s: the next opens fail %d times, hang %d times", d.name, d.failOpens, d.hangOpens)
		d.mu.Unlock()
		return
	}
	calls := []storagetest.Call{storagetest.CallAny, storagetest.CallVote, storagetest.CallVote, storagetest.CallFinish,
		storagetest.CallFinish, storagetest.CallFinish, storagetest.CallAbort, storagetest.CallLoad, storagetest.CallLastTID,
		storagetest.CallNewOIDs, storagetest.CallBegin, storagetest.CallIterate, storagetest.CallNext, storagetest.CallStore,
		storagetest.CallRestore, storagetest.CallUndo, storagetest.CallTruncate, storagetest.CallClose, storagetest.CallHistory,
		storagetest.CallNotify, storagetest.CallCurrentRecords, storagetest.CallUndoLog}
	kinds := []storagetest.Kind{storagetest.Fail, storagetest.Fail, storagetest.LoseReply, storagetest.LoseReply, storagetest.Hang,
		storagetest.HangHard, storagetest.Disconnect, storagetest.Corrupt, storagetest.Observe}
	f := storagetest.Fault{Call: calls[rng.IntN(len(calls))], Kind: kinds[rng.IntN(len(kinds))],
		After: rng.IntN(4), Times: rng.IntN(4)}
	switch {
	case f.Kind == storagetest.Corrupt && !slices.Contains([]storagetest.Call{storagetest.CallVote, storagetest.CallFinish,
		storagetest.CallLastTID, storagetest.CallLoad}, f.Call):
		// The mirror cannot detect corrupt data in a log that it is copying.
		f.Kind = storagetest.Fail
	case f.Kind == storagetest.HangHard && !slices.Contains([]storagetest.Call{storagetest.CallClose, storagetest.CallVote,
		storagetest.CallFinish, storagetest.CallAbort, storagetest.CallBegin, storagetest.CallStore, storagetest.CallRestore,
		storagetest.CallUndo}, f.Call):
		// The mirror does not rely on contexts in calls of a transaction, but a read that ignores
		// its context violates the contract.
		f.Kind = storagetest.Hang
	case f.Kind == storagetest.Observe:
		f.Delay = time.Duration(rng.IntN(2500)) * time.Millisecond
	}
	if f.Kind == storagetest.Corrupt && f.Call == storagetest.CallLoad {
		r.tainted = true
	}
	r.note("%s: %v", d.name, f)
	if f.Times == 0 {
		d.mu.Lock()
		d.sticky = append(d.sticky, f)
		d.mu.Unlock()
	}
	r.gen.inject(d, f)
}

// cutOff takes a disk away, or breaks the connections to it.
func (r *propRun) cutOff(rng *rand.Rand) {
	d, down := r.pickDisk(rng), rng.IntN(3) > 0
	r.calm = false
	r.note("%s: cut off, down %v", d.name, down)
	r.gen.cut(d, down)
}

// reconnect heals a disk.
func (r *propRun) reconnect(rng *rand.Rand) {
	d := r.pickDisk(rng)
	r.note("%s: healed", d.name)
	r.gen.heal(d)
}

// membershipStoreFault makes the membership store fail.
func (r *propRun) membershipStoreFault(rng *rand.Rand) {
	r.calm = false
	r.reg.mu.Lock()
	defer r.reg.mu.Unlock()
	switch {
	case r.reg.down:
		r.reg.down = false
		r.note("the register is back")
		return
	case rng.IntN(6) == 0:
		r.reg.down = true
		r.note("the register cannot be reached")
		return
	}
	calls := []string{"cas", "cas", "cas", "load", "reserve", ""}
	kinds := []string{"refuse", "lose", "late", "late", "hang"}
	f := &propRegFault{call: calls[rng.IntN(len(calls))], kind: kinds[rng.IntN(len(kinds))],
		times: 1 + rng.IntN(2), after: rng.IntN(6)}
	r.reg.faults = append(r.reg.faults, f)
	r.note("register: %v", *f)
}

// crashNow kills the mirror between two calls, and perhaps takes disks away.
func (r *propRun) crashNow(rng *rand.Rand) {
	r.note("crash")
	r.crash()
	clean := rng.IntN(2) == 0
	if clean {
		r.healAll()
	}
	for _, d := range r.disks {
		if rng.IntN(4) == 0 {
			r.note("      %s goes down", d.name)
			d.mu.Lock()
			d.down = true
			d.mu.Unlock()
		}
	}
	r.calm = false
	if rng.IntN(4) > 0 {
		r.start()
	}
}

// crashSoon kills the mirror at some later call of a backend.
func (r *propRun) crashSoon(rng *rand.Rand) {
	if r.gen == nil {
		return
	}
	d, kind := r.pickDisk(rng), []storagetest.Kind{storagetest.Observe, storagetest.LoseReply}[rng.IntN(2)]
	call := []storagetest.Call{storagetest.CallAny, storagetest.CallAny, storagetest.CallVote, storagetest.CallFinish, storagetest.CallRestore}[rng.IntN(5)]
	f := storagetest.Fault{Call: call, Kind: kind, After: rng.IntN(10), Times: 1}
	r.calm = false
	r.note("%s: crash at %v", d.name, f)
	g := r.gen
	f.Hook = g.kill
	g.inject(d, f)
}

// disable disables a backend, as an operator would.
func (r *propRun) disable(rng *rand.Rand) {
	if !r.running() {
		return
	}
	d := r.pickDisk(rng)
	r.calm = false
	ctx, cancel := r.bounded(rng)
	defer cancel()
	err := r.m.Disable(ctx, d.name, "as the test wants it")
	r.note("disable %s: %v", d.name, propShort(err))
	propSettle()
	if err == nil && !r.gen.killed() && slices.Contains(r.reg.record().InSync, d.name) {
		r.failf("%s is disabled, and in the record %v", d.name, r.reg.record().InSync)
	}
}

// recover starts a recovery, and either waits for it or lets it run concurrently with later steps.
func (r *propRun) recover(rng *rand.Rand) {
	if !r.running() {
		return
	}
	d := r.pickDisk(rng)
	opts := raidstorage.RecoverOptions{Rollback: rng.IntN(2) == 0, Full: rng.IntN(4) == 0}
	ctx, cancel := context.WithTimeout(context.Background(), time.Duration(1+rng.IntN(30))*time.Second)
	m := r.m
	if rng.IntN(3) == 0 {
		r.note("recover %s %+v, in the background", d.name, opts)
		r.later.Go(func() {
			defer cancel()
			_ = m.RecoverWith(ctx, d.name, opts) // the logs show the result
		})
		return
	}
	defer cancel()
	err := m.RecoverWith(ctx, d.name, opts)
	r.note("recover %s %+v: %v", d.name, opts, propShort(err))
}

// sleep advances simulated time.
func (r *propRun) sleep(rng *rand.Rand) {
	d := time.Duration(1+rng.IntN(200)) * 100 * time.Millisecond
	r.note("%v go by", d)
	time.Sleep(d) // simulated
}

// replace gives a backend an empty disk while no mirror runs. It skips in-sync backends, which may
// hold the only copy of some transactions.
func (r *propRun) replace(rng *rand.Rand) {
	d := r.pickDisk(rng)
	record := r.reg.record()
	if r.m != nil || r.reg.waiting() || record.Epoch == 0 || slices.Contains(record.InSync, d.name) {
		return
	}
	r.note("%s: replaced by an empty one", d.name)
	d.mu.Lock()
	defer d.mu.Unlock()
	d.store = memstorage.New(d.name)
}
