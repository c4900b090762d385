package raidstorage

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/zeoraid/raidstorage/internal/deadline"
	"github.com/zeoraid/raidstorage/internal/spoolio"
)

// An asynchronous backend follows the log (its supervisor does, one step after another):
//
//	open     with the deadline; failures are tried again with growing pauses
//	compare  as a recovery does: its log must be a beginning of the others' (V1). One
//	         that has diverged is refused, and waits for an operator
//	read     from a backend in sync: the transactions after its last one, as many as a
//	         batch holds, in memory and temporary files (see spooled)
//	write    each as it is, on condition that the log still ends at its predecessor (V7)
//	pack     as the others were, at the cut (follow_pack.go)
//
// Invariants. Only what is visible is sent: what resolve may still drop never gets there,
// so the backend always holds a beginning of what clients have seen. Nobody waits for
// it, and it counts for nothing: a commit only wakes it, and nothing of the backlog is
// kept, as the log is the backlog. Crash points: it holds a beginning of the log at
// each moment; whatever was lost, the next comparison tells where to go on.

// Bounds of a batch. One transaction may be larger; it waits in a temporary file.
const (
	batchTransactions = 64
	batchBytes        = 4 << 20
)

// slowest is the rate, in bytes a second, below which a backend that follows is given up:
// a large transaction has this much longer than the deadline of a vote.
const slowest = 64 << 10

// follower is what a supervisor remembers between two steps of following.
type follower struct {
	b       *backend
	session *session // that was compared; another one has to be compared anew
	last    TID      // the end of its log
	aligned TID      // the pack time of the others when it was last compared with them
	pace    deadline.Limiter
	from    *recovery // that compared it: what it may be read from
}

// step makes one step for b. If it returns no error, and more, another one follows at
// once.
func (f *follower) step() (more bool, err error) {
	b := f.b
	ctx, cancel := f.following(b.m.ctx)
	if ctx == nil {
		return false, nil
	}
	defer cancel()
	s, err := b.ensureOpen(ctx)
	if err != nil {
		return false, err
	}
	// One that is not following lost its role for a moment, while its storage stayed open.
	if f.session != s || b.snapshot().state != StateFollowing {
		if err := f.compare(ctx, s, RecoverOptions{}); err != nil {
			return false, f.failed(ctx, s, err)
		}
	}
	through, pack := f.through()
	if f.last >= through {
		if pack != nil {
			f.pack(ctx, s, pack)
			return true, nil
		}
		return f.align(ctx, s)
	}
	var failed error
	err = f.read(ctx, through, func(batch []*spooled) bool {
		failed = f.writeBatch(ctx, batch)
		return failed == nil
	})
	switch {
	case failed != nil:
		return false, f.failed(ctx, s, failed)
	case err != nil: // no fault of this one
		return false, f.waits(ctx, err)
	}
	return true, nil
}

// following starts a task of replication. The context is nil if the backend is not to follow.
func (f *follower) following(parent context.Context) (context.Context, context.CancelFunc) {
	return f.b.startTask(parent, func(s backendState) bool {
		return s.role.Actual == RoleAsync && (s.state == StateFailed || s.state == StateFollowing)
	})
}

// compare finds the end of b's log in the others', or refuses it.
func (f *follower) compare(ctx context.Context, s *session, opts RecoverOptions) error {
	b := f.b
	m := b.m
	snap := b.snapshot()
	opts.Full = opts.Full || snap.needsFullComparison()
	fresh := opts.Full
	horizon := snap.record.PackHorizon
	r := &recovery{m: m, b: b, target: s, opts: opts, differed: snap.apart}
	err := r.findSources(ctx)
	if err == nil {
		err = r.compare(ctx)
	}
	if err == nil {
		err = r.putBackBlobs(ctx)
	}
	if err != nil {
		if m.packedSince(horizon) { // what differs may be what a pack drops at this moment
			err = &BusyError{Op: "compare", Holder: "pack", Reason: err.Error(), Since: m.now()}
		}
		return err
	}
	if fresh {
		if err := f.noteCompared(ctx); err != nil {
			return err
		}
	}
	f.session, f.last, f.from = s, r.last, r
	b.becomeFollowing(r.last, f.countLag(ctx, r))
	return nil
}

// again has b follow again that was disabled or refused, as an operator asks.
func (f *follower) again(ctx context.Context, r *recoverRequest) error {
	b := f.b
	opts := r.opts
	if b.snapshot().state == StateDisabled {
		if err := b.enable(ctx, r, b.becomeEnabled); err != nil {
			return err
		}
	}
	ctx, cancel := f.following(ctx)
	if ctx == nil {
		return &InvalidError{Op: r.op, Reason: fmt.Sprintf("backend %s is no longer following", b.cfg.Name)}
	}
	defer cancel()
	b.unpark()
	s, err := b.ensureOpen(ctx)
	if err != nil || f.session == s && !opts.Full && !opts.Rollback {
		return err
	}
	if err := f.compare(ctx, s, opts); err != nil {
		f.failed(ctx, s, err)
		return err
	}
	return nil
}

// packedSince tells whether a pack runs, or ran since the horizon was this one.
func (m *Mirror) packedSince(horizon TID) bool {
	return m.exclusion.packing() != nil || m.ledger.current().PackHorizon != horizon
}

// noteCompared takes out of the record that b has to be compared as a whole.
func (f *follower) noteCompared(ctx context.Context) error {
	return f.amend(ctx, f.b.cfg.Name+" compared", func(next *Membership, is func(string) bool) {
		next.New = slices.DeleteFunc(next.New, is)
		next.Damaged = slices.DeleteFunc(next.Damaged, is)
		f.b.keepBlobPlace(next)
	})
}

// amend changes what the record says of b, which follows. It waits for a commit under way.
func (f *follower) amend(ctx context.Context, reason string, edit func(next *Membership, is func(name string) bool)) error {
	m := f.b.m
	if err := m.pipeline.hold(ctx); err != nil {
		return err
	}
	defer m.pipeline.unlock()
	if f.b.hasLeft() || ctx.Err() != nil {
		return context.Canceled
	}
	next := m.ledger.current().next(m.now(), reason)
	edit(&next, func(name string) bool { return name == f.b.cfg.Name })
	return m.ledger.set(context.WithoutCancel(ctx), next)
}

// through returns up to where b may be given the log: the visible tid, or the cut
// of a pack that waits for it.
func (f *follower) through() (TID, *packAt) {
	snap := f.b.snapshot()
	if p := snap.pack; p != nil {
		return min(snap.view.last, p.cut), p
	}
	return snap.view.last, nil
}

// read reads the next transactions from a backend in sync, from such as were packed
// alike (recovery_source.go), and gives them to write, batch by batch: one, or as many as it
// takes to be worth the beginning.
func (f *follower) read(ctx context.Context, through TID, write func([]*spooled) bool) error {
	v := f.b.m.view.Load()
	err := f.from.findSources(ctx)
	if err != nil {
		return err
	}
	source, err := f.from.source()
	if err != nil {
		f.session = nil // to be compared anew, with others
		return err
	}
	var batch []*spooled
	defer func() { releaseAll(batch) }()
	room, written := int64(batchBytes), false
	reading := begin()
	for txn, err := range source.timely.Iterate(ctx, f.last+1, through) {
		if err != nil {
			return f.sourceFailed(ctx, v, source, err)
		}
		reading.got()
		one, err := source.spool(ctx, txn, room)
		if err != nil {
			return f.sourceFailed(ctx, v, source, err)
		}
		batch = append(batch, one)
		if room -= one.weight; room > 0 && len(batch) < batchTransactions {
			continue
		}
		if !reading.goesOn() {
			break // so that a target that hangs keeps no source waiting
		}
		goesOn := write(batch)
		releaseAll(batch)
		batch, room, written = nil, batchBytes, true
		if !goesOn {
			return nil
		}
	}
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case len(batch) > 0:
		write(batch)
	case !written:
		return fmt.Errorf("the log of %s ends before %v", source.b.cfg.Name, through)
	}
	return nil
}

// sourceFailed drops a source that failed, as a read does. The follower goes on with
// another one.
func (f *follower) sourceFailed(ctx context.Context, v *view, source *session, err error) error {
	if spool, ok := errors.AsType[*spoolio.Error](err); ok || ctx.Err() != nil {
		return errors.Join(spool, ctx.Err())
	}
	f.from.sources.fails(source)
	if failed := f.b.m.iterationFailed(ctx, &v, &iterationError{source, err}); failed != nil {
		return failed
	}
	return err // another source has its turn after a pause
}

// failed notes why b does not follow now, and lets go of its storage: the next
// attempt opens it anew.
func (f *follower) failed(ctx context.Context, s *session, err error) error {
	b := f.b
	if ctx.Err() != nil {
		return nil // it is not to follow any more, or the mirror closes
	}
	if isA[*UnavailableError](err) || isA[*BusyError](err) || errors.Is(err, errPackedApart) {
		return f.waits(ctx, err)
	}
	s.replicationFailed(err)
	if needsOperator(err) {
		b.m.cfg.Logger.Error("async replication failed", "backend", b.cfg.Name, "err", err)
	}
	b.close()
	return err
}

// waits notes why nothing is sent to b, which is as it was.
func (f *follower) waits(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return nil
	}
	f.b.setReason(err.Error())
	return err
}
