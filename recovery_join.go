package raidstorage

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/compare"
	"github.com/zeoraid/raidstorage/internal/limits"
)

// join takes the target into the mirror, with the commit slot held: no commit of
// this front-end is under way. joined is false if too much had to be copied first.
func (r *recovery) join(ctx context.Context) (joined bool, err error) {
	m := r.m
	if err := m.canChange(ctx); err != nil {
		return false, err
	}
	if err := m.pipeline.hold(ctx); err != nil {
		return false, err
	}
	free := sync.OnceFunc(m.pipeline.unlock)
	defer free()
	last := m.view.Load().last
	source, err := r.source()
	if err != nil {
		return false, err
	}
	left, err := onWorker(ctx, m, "count", source, func(ctx context.Context) (left int, err error) {
		for _, err := range source.timely.Iterate(ctx, r.last+1, last) {
			if left++; err != nil || left > limits.JoinLag {
				return left, err
			}
		}
		return left, nil
	})
	if err != nil || left > limits.JoinLag {
		return false, err
	}
	r.progress(true, func(p *RecoveryProgress) { p.Phase, p.Target = PhaseJoin, last })
	if err := r.announceHeld(ctx, last); err != nil {
		return false, err
	}
	if inTime, err := r.copyLast(ctx, last, free); err != nil || !inTime {
		return false, err
	}
	if !r.aligned && !r.empty {
		same, err := r.sameCount(ctx)
		if err != nil || !same {
			r.uneven = true
			return false, err
		}
	}
	if err := r.sameEnd(ctx, source, last); err != nil {
		return false, err
	}
	if err := r.enter(context.WithoutCancel(ctx), last); err != nil {
		return true, err
	}
	select {
	case m.joined <- struct{}{}:
	default:
	}
	return true, nil
}

// copyWithin is the least time that the last copy has, however short MaxDelay is: a disk must
// sync in it.
const copyWithin = time.Second

// copyLast copies up to last. What takes too long for commits to wait, such as a large blob,
// it copies to its end after it has freed the slot; then it returns false.
func (r *recovery) copyLast(ctx context.Context, last TID, free func()) (inTime bool, err error) {
	timer := time.AfterFunc(max(r.m.cfg.CatchUp.MaxDelay, copyWithin), free)
	_, err = onWorker(ctx, r.m, "join", r.target, func(ctx context.Context) (int, error) {
		return r.copyThrough(ctx, last, r.m.tuned().Timeouts.Vote)
	})
	inTime = timer.Stop()
	r.late = r.late || !inTime
	return inTime, err
}

// sameEnd compares the ends by identity (V8), under the target's lock.
func (r *recovery) sameEnd(ctx context.Context, source *session, last TID) error {
	want, err := onWorker(ctx, r.m, "compare", source, func(ctx context.Context) (compare.Digest, error) {
		d, _, err := compare.DigestAt(ctx, source.timely, last)
		return d, err
	})
	if err != nil {
		return err
	}
	tails, _ := r.m.lockAll(ctx, []*session{r.target})
	if len(tails) == 0 {
		return fmt.Errorf("resync target is not responding")
	}
	defer r.m.abortAll(ctx, []voter{tails[0].voter})
	if last <= max(r.found.TargetHorizon, r.found.SourceHorizon, r.m.ledger.current().PackHorizon) {
		want = tails[0].digest // a pack may have dropped records of it; it was compared above
	}
	if tails[0].last != last || tails[0].digest != want {
		return fmt.Errorf("resync target ends at %v, but the other backends end at %v", tails[0].last, last)
	}
	r.m.oids.raise(tails[0].oid) // C9
	return nil
}

// entry says how a target enters. The zero value is for a full one that comes back.
type entry struct {
	promotes bool     // it becomes full
	instead  *backend // and this one, which is out, a spare; nil: none
	// place, if not nil, takes it in, in another way than as the member that it is.
	place func(ctx context.Context, last TID) error
}

// roles returns the roles that change as the target enters.
func (r *recovery) roles() map[*backend]MemberRole {
	if !r.as.promotes {
		return nil
	}
	roles := map[*backend]MemberRole{r.b: {Configured: r.b.snapshot().role.Configured, Actual: RoleFull}}
	if o := r.as.instead; o != nil {
		roles[o] = MemberRole{Configured: o.snapshot().role.Configured, Actual: RoleSpare}
	}
	return roles
}

// enter writes the record, then counts on the target.
func (r *recovery) enter(ctx context.Context, last TID) error {
	if r.as.place != nil {
		return r.as.place(ctx, last)
	}
	m, name := r.m, r.b.cfg.Name
	if !r.opts.Full && slices.Contains(m.ledger.current().Damaged, name) {
		return fmt.Errorf("verification found damage during the resync: a full comparison is required")
	}
	next := m.ledger.current().next(m.now(), name+" recovered")
	next.Disabled = withoutNames(next.Disabled, name)
	next.Unpacked = withoutNames(next.Unpacked, name)
	if r.unpacked {
		next.Unpacked = append(next.Unpacked, name)
	}
	next.Damaged = withoutNames(next.Damaged, name)
	next.New = withoutNames(next.New, name)
	next.PackHorizon = max(next.PackHorizon, r.found.TargetHorizon)
	r.b.keepBlobPlace(&next)
	if !slices.Contains(next.InSync, name) {
		next.InSync = append(next.InSync, name)
	}
	if r.collected {
		next.notePackedAlone(r.found.TargetHorizon)
	}
	if err := r.stillNeeded(); err != nil {
		return err
	}
	if role := r.b.snapshot().role.Actual; !r.as.promotes && role != RoleFull { // it was demoted since: only full ones count
		return fmt.Errorf("%s is now %v: %w", name, role, context.Canceled)
	}
	roles := r.roles()
	if o := r.as.instead; o != nil {
		next.Reason = fmt.Sprintf("%s replaces %s", name, o.cfg.Name)
	}
	next.Roles = rolesOf(m.backends, roles)
	if state := r.b.snapshot().state; state != StateRecovering {
		return fmt.Errorf("the backend is %v", state) // an operator disabled it meanwhile
	}
	if r.target.dead.Load() {
		return fmt.Errorf("backend failed during the operation") // as it freed its commit lock
	}
	write := m.ledger.set
	if len(roles) > 0 {
		write = m.ledger.change
	}
	if err := write(ctx, next); err != nil {
		return err
	}
	r.b.becomeInSync(r.target, last, roles)
	return nil
}
