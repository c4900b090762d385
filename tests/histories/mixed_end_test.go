package histories_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage"
)

// In quiet periods and at the end of a history, all faults are removed and all disks must agree.

func (r *mixedRun) healAll() {
	r.reg.heal()
	for _, d := range r.every() {
		if err := d.heal(); err != nil {
			r.failf("%w", err)
		}
	}
}

// awaitStates waits until done holds for the states of all backends.
func (r *mixedRun) awaitStates(done func(raidstorage.BackendStatus) bool) bool {
	ctx, cancel := r.bounded()
	defer cancel()
	events := r.m.Watch(ctx)
	for {
		if !slices.ContainsFunc(r.m.Status().Backends, func(b raidstorage.BackendStatus) bool { return !done(b) }) {
			return true
		}
		if _, ok := <-events; !ok {
			return false
		}
	}
}

// stuck fails the history because a backend does not recover, unless a pending fault has killed the
// mirror.
func (r *mixedRun) stuck(format string, args ...any) {
	if !r.gen.killed() {
		r.failf(format, args...)
	}
}

// quiet removes all faults and waits. Backends must recover automatically where the configuration
// allows it, and commits must resume.
func (r *mixedRun) quiet(rng *rand.Rand) {
	if r.m == nil {
		return
	}
	r.note("quiet")
	r.healAll()
	r.later.Wait()
	<-time.After(2 * mixedDelay) // lets faults in progress complete
	r.healAll()
	if r.gen.killed() {
		return
	}
	for range 8 {
		r.touch() // earlier failures may not have been detected yet
		if !r.awaitStates(r.hasNoPendingFault) {
			r.stuck("a suspect or reconnected backend is not reopened although nothing is wrong: %+v", r.m.Status())
			return
		}
		for _, b := range r.m.Status().Backends {
			if !isHealthy(b) && (b.State != raidstorage.StateDisabled || rng == nil) {
				r.recoverByAnyMeans(b.Name)
			}
		}
		if r.failed() || r.gen.killed() {
			return
		}
		s := r.m.Status()
		all := !slices.ContainsFunc(s.Backends, func(b raidstorage.BackendStatus) bool { return !isHealthy(b) })
		if rng != nil && len(s.Membership.InSync) < r.m.Settings().WriteQuorum {
			return // too many backends are disabled
		}
		if r.touch() && (all || rng != nil) {
			if rng != nil {
				r.calm = true
				r.commit(rng)
				r.calm = false
			}
			return
		}
	}
	r.stuck("the mirror does not recover: %+v", r.m.Status())
}

// hasNoPendingFault reports whether b is neither suspect nor about to fail for an earlier fault.
func (r *mixedRun) hasNoPendingFault(b raidstorage.BackendStatus) bool {
	if b.State != raidstorage.StateInSync {
		return b.State != raidstorage.StateSuspect
	}
	return !slices.ContainsFunc(r.disks, func(d *mixedDisk) bool { return d.name == b.Name && d.hasLostConnection() })
}

// touch runs an empty transaction, to detect failed backends.
func (r *mixedRun) touch() bool {
	ctx, cancel := r.bounded()
	defer cancel()
	txn, err := r.m.Begin(ctx, raidstorage.Meta{})
	if err == nil {
		_, err = txn.Vote(ctx)
		_ = txn.Abort(ctx)
	}
	r.note("      touch: %v", propShort(err))
	return err == nil && !slices.ContainsFunc(r.m.Status().Backends, func(b raidstorage.BackendStatus) bool {
		return !isHealthy(b) && b.State != raidstorage.StateDisabled
	})
}

// recoverByAnyMeans recovers a backend, using any means that an operator has.
func (r *mixedRun) recoverByAnyMeans(name string) {
	d := r.disks[slices.IndexFunc(r.disks, func(d *mixedDisk) bool { return d.name == name })]
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	var err error
	for try := range 6 {
		if try > 0 { // its connection may have been cut since the last attempt
			err = r.m.RecoverWith(ctx, name, raidstorage.RecoverOptions{Rollback: true})
		} else {
			err = r.m.RecoverWith(ctx, name, raidstorage.RecoverOptions{Rollback: true, Full: true})
		}
		r.note("bring back %s: %v", name, propShort(err))
		_, differs := errors.AsType[*raidstorage.DifferenceError](err)
		_, diverged := errors.AsType[*raidstorage.DivergedError](err)
		switch {
		case err == nil:
			return
		case differs && try == 0: // the last pack may not have succeeded on the others
			perr := r.m.Pack(ctx, raidstorage.PackOptions{Through: raidstorage.MaxTID, GC: true})
			r.note("pack: %v", propShort(perr))
		case differs || diverged:
			r.renew(ctx, d)
			return
		}
		r.awaitStates(func(b raidstorage.BackendStatus) bool { return b.State != raidstorage.StateSuspect })
		<-time.After(50 * time.Millisecond << try) // lets an open that was running when it was disabled finish
	}
	r.stuck("%s cannot be recovered although nothing is wrong: %w", name, err)
}

// renew gives a backend an empty disk, as the errors' hints advise.
func (r *mixedRun) renew(ctx context.Context, d *mixedDisk) {
	i := slices.Index(r.disks, d)
	fresh := r.newDisk(rand.New(rand.NewPCG(r.seed, uint64(r.versions))), d.name)
	fresh.role = d.role
	err := r.m.Replace(ctx, d.name, r.backendOn(fresh))
	r.note("%v is replaced by %v: %v", d, fresh, propShort(err))
	r.disks[i], r.past = fresh, append(r.past, d)
	if err == nil {
		err = r.m.RecoverWith(ctx, d.name, raidstorage.RecoverOptions{})
		r.note("recover %s: %v", d.name, propShort(err))
	}
	if err != nil {
		r.stuck("%v cannot take the place of %v: %w", fresh, d, err)
	}
}

// endAll stops all servers and background work.
func (r *mixedRun) endAll() {
	r.crash()
	r.later.Wait()
	for _, d := range r.every() {
		d.end()
	}
}

// finalCheck recovers all backends and compares them with the model.
func (r *mixedRun) finalCheck() {
	r.note("finale")
	if r.m == nil {
		r.start()
	}
	r.quiet(nil)
	if !r.failed() && r.gen.killed() { // killed by a pending fault
		r.crash()
		r.start()
		r.quiet(nil)
	}
	if r.failed() {
		return
	}
	if r.settledRoles(); r.failed() {
		return
	}
	r.calm = true
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	for i := range 3 {
		if i > 0 {
			<-time.After(20 * time.Millisecond) // the pack time lies that far before the last transaction
		}
		r.commit(rand.New(rand.NewPCG(r.seed, uint64(i))))
	}
	if r.failed() {
		return
	}
	r.compareDirect(ctx, "before the last pack")
}

// compareDirect closes the mirror and compares each disk with the model.
func (r *mixedRun) compareDirect(ctx context.Context, when string) {
	m := r.m
	report, err := m.Verify(ctx, raidstorage.VerifyOptions{Blobs: true})
	if err != nil || report.Findings > 0 {
		r.failf("%s a verification finds %v, %v", when, report.Listed, err)
		return
	}
	whole := r.settledRoles()
	if r.failed() {
		return
	}
	r.m = nil
	if err := m.Close(); err != nil {
		r.failf("Close: %w", err)
		return
	}
	for _, d := range whole {
		if err := r.checkCompleteDisk(ctx, d); err != nil {
			r.failf("%s %v: %w", when, d, err)
		}
	}
}

// checkDiskContents compares one disk with the model.
func (r *mixedRun) checkDiskContents(ctx context.Context, d *mixedDisk) error {
	s, err := d.direct(ctx)
	if err != nil {
		return err
	}
	defer s.Close()
	log, err := propLogRange(ctx, s, 1, raidstorage.MaxTID)
	if err == nil {
		err = r.compareLog(log)
	}
	if err == nil {
		err = r.listRecords(ctx, s, nil)
	}
	if err != nil {
		return err
	}
	horizon := r.horizon()
	kept := r.reach(horizon)
	for _, oid := range r.model.oids {
		rev, err := s.LoadBefore(ctx, oid, raidstorage.MaxTID)
		if err != nil && raidstorage.Classify(err) != raidstorage.ClassAnswer {
			return err
		}
		if err := r.checkRevision(oid, raidstorage.MaxTID, rev, err, horizon, kept); err != nil {
			return err
		}
	}
	return nil
}
