package histories_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// In quiet periods and at the end of a history, all faults are removed and all disks must agree.

func (r *propRun) healAll() {
	for _, d := range r.every() {
		r.gen.heal(d)
	}
	r.reg.heal()
}

// quiet removes all faults and waits. Backends must recover automatically where the configuration
// allows it, and commits must resume.
func (r *propRun) quiet(rng *rand.Rand) {
	r.note("quiet")
	r.healAll()
	time.Sleep(20 * time.Second)
	if !r.running() {
		r.crash()
		r.healAll() // a fault may have crashed the mirror
		if !r.start() {
			r.failf("the mirror does not start although nothing is wrong")
			return
		}
	}
	time.Sleep(time.Minute)
	propSettle()
	if r.gen.killed() { // a pending crash fault has fired
		return
	}
	for _, b := range r.m.Status().Backends {
		if b.State == raidstorage.StateInSync || b.State == raidstorage.StateDisabled {
			continue
		}
		diverged := r.diverged(b.Name)
		if r.cfg.AutoRecover == raidstorage.AutoRecoverOn && !diverged {
			r.failf("%s is %v although nothing has been wrong for a minute: %s", b.Name, b.State, b.Reason)
			return
		}
		r.recoverByAnyMeans(b.Name, diverged)
	}
	r.checkInvariants()
	if r.err != nil || r.disabled() > len(r.disks)-r.cfg.WriteQuorum {
		return
	}
	r.calm, r.tainted = true, false
	r.commit(rng)
}

func (r *propRun) disabled() (n int) {
	for _, b := range r.m.Status().Backends {
		if b.State == raidstorage.StateDisabled {
			n++
		}
	}
	return n
}

// diverged reports whether a disk holds transactions that the mirror lacks.
func (r *propRun) diverged(name string) bool {
	for _, d := range r.disks {
		if d.name != name {
			continue
		}
		log, err := d.log()
		if err != nil {
			r.failf("log of %s: %w", name, err)
		}
		for i, l := range log {
			if i >= len(r.model.log) || r.model.log[i].id != l.id {
				return true
			}
		}
	}
	return false
}

// recoverByAnyMeans recovers a backend, using any means that an operator has.
func (r *propRun) recoverByAnyMeans(name string, diverged bool) {
	err := r.m.RecoverWith(context.Background(), name, raidstorage.RecoverOptions{Rollback: true})
	r.note("bring back %s: %v", name, propShort(err))
	different, ok := errors.AsType[*raidstorage.DivergedError](err)
	switch {
	case err == nil:
	case ok && !diverged:
		r.failf("%s was wrongly reported as diverged: %w", name, err)
	case ok && different.Common == 0: // a different database: empty it, as the hint advises
		for _, d := range r.disks {
			if d.name == name {
				r.gen.cut(d, false)
				d.mu.Lock()
				d.store = memstorage.New(name)
				d.mu.Unlock()
			}
		}
		time.Sleep(20 * time.Second)
		_ = r.m.RecoverWith(context.Background(), name, raidstorage.RecoverOptions{}) // detects that the old disk is gone
		if err := r.m.RecoverWith(context.Background(), name, raidstorage.RecoverOptions{}); err != nil {
			r.failf("%s, now empty, cannot be recovered: %w", name, err)
		}
	default:
		r.failf("%s cannot be recovered although nothing is wrong: %w", name, err)
	}
}

// finalCheck recovers all backends and compares them with the model.
func (r *propRun) finalCheck() {
	r.note("finale")
	r.quiet(rand.New(rand.NewPCG(1, 1)))
	if r.err == nil && r.gen.killed() {
		r.crash()
		r.quiet(rand.New(rand.NewPCG(1, 2)))
	}
	if r.err != nil {
		return
	}
	for _, b := range r.m.Status().Backends {
		if b.State != raidstorage.StateInSync {
			r.recoverByAnyMeans(b.Name, r.diverged(b.Name))
		}
	}
	r.checkInvariants()
	if record := r.reg.record(); r.err == nil && len(record.InSync) != len(r.disks) {
		r.failf("only %v are in the record after all was recovered", record.InSync)
	}
	if s := r.m.Status(); r.err == nil && s.Condition != raidstorage.Optimal {
		r.failf("the mirror is %v after all was recovered: %s", s.Condition, s.Reason)
	}
	r.calm = true
	r.commit(rand.New(rand.NewPCG(1, 3)))
	r.checkInvariants()
	if r.err != nil {
		return
	}
	var first []storagetest.LogTransaction
	for i, d := range r.disks {
		log, err := storagetest.Log(context.Background(), d.store.Another("witness"))
		if err != nil {
			r.failf("log of %s: %w", d.name, err)
		}
		if i == 0 {
			first = log
		} else if diff := cmp.Diff(first, log); diff != "" {
			r.failf("%s and %s differ (-%[1]s +%[2]s):\n%s", r.disks[0].name, d.name, diff)
		}
	}
	m := r.m
	r.m = nil
	if err := m.Close(); err != nil {
		r.failf("Close: %w", err)
	}
}

// endAll waits for all background work.
func (r *propRun) endAll() {
	if r.m != nil {
		r.crash()
	}
	for _, g := range r.gens {
		for _, d := range r.every() {
			g.heal(d)
		}
	}
	r.later.Wait()
}
