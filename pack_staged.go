package raidstorage

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-multierror"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/multi"
	"github.com/zeoraid/raidstorage/internal/base/progress"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/inspect/siblings"
	"github.com/zeoraid/raidstorage/internal/mirror/guard"
)

// A staged pack is used when all native backends are StagedPackers (rule K2):
//
//	find     One backend finds the garbage as of the pack time. Commits continue.
//	prepare  Each backend prepares its packed state. Commits continue.
//	relink   The finder reads the transactions committed since. Garbage that they reference
//	         is removed from the set, and all backends prepare again.
//	cut      Holding the commit slot, the finder reads the few remaining transactions. If they
//	         reference garbage, release the slot and prepare again. Otherwise record the
//	         cut, start the non-native packs, and switch all native backends.
//
// No commit falls between the decision and the switch, so every backend removes exactly what is
// garbage at the cut. An error before the cut is recorded changes nothing.
//
// With ample space, the backends prepare together. Otherwise they prepare one at a time, so that a pack
// never fills all the disks that clients use.
//
// Crash points: before the cut is recorded, no backend has changed, and each discards its prepared
// state when it is opened. Between the first and the last switch, some backends are packed, and
// nothing has been committed since the cut.

// shortPack is the duration of a preparation from which the backends catch up twice before the cut, instead of once.
const shortPack = time.Second

// packStaging prepares the native backends of one plan, and switches them at the cut.
type packStaging struct {
	*packPlan
	garbage *garbageSearch
	staged  map[*session]*guard.StagedPack // prepared packs that have not ended
	cut     *packCut                       // nil until it is recorded
	began   time.Time
}

func newPackStaging(garbage *garbageSearch) *packStaging {
	return &packStaging{packPlan: garbage.packPlan, garbage: garbage, staged: make(map[*session]*guard.StagedPack), began: time.Now()}
}

// run finds the garbage, prepares the backends and switches them. Only the finder can check for new
// references: another backend may have lost some of the garbage, and the references in it, in an earlier
// pack. If the finder fails, the garbage is found again.
func (st *packStaging) run(ctx context.Context) (*packCut, error) {
	g, logger := st.garbage, st.m.cfg.Logger
	lacksFinder := func() bool { return st.req.needsGarbage() && g.finder == nil }
	for attempt := range maxPackAttempts {
		if lacksFinder() {
			if err := g.find(ctx); err != nil {
				return nil, err
			}
		}
		if err := st.prepare(ctx); err != nil {
			st.discard(ctx)
			return nil, err
		}
		linked, err := st.cutAndSwitch(ctx, attempt == 0)
		if st.cut != nil {
			return st.cut, nil
		}
		finderFailed := st.req.needsGarbage() && st.staged[g.finder] == nil && ctx.Err() == nil
		st.discard(ctx)
		if finderFailed {
			logger.Info("backend that detected the garbage failed; repeating garbage detection",
				"backend", g.finder.Name(), "tid", st.through)
			g.finder = nil
			continue
		}
		if err != nil {
			return nil, err
		}
		if err := g.keepRelinked(ctx, linked); err != nil {
			return nil, err
		}
		logger.Info("garbage was referenced again; repeating pack preparation", "tid", st.through, "objects", len(linked))
	}
	if lacksFinder() {
		return nil, st.results.noneLeft()
	}
	return nil, &InvalidError{Op: "pack", Reason: "garbage was repeatedly referenced again during the pack; pack to an earlier time"}
}

// prepare stages the pack on each native backend and records individual failures. It returns an
// error if all of them fail.
func (st *packStaging) prepare(ctx context.Context) error {
	opts := st.garbage.options()
	st.status.announce(func(pp *PackProgress) { pp.Phase, pp.Garbage = PackPreparing, int64(len(opts.Garbage)) })
	var errs *multierror.Error
	outcomes := st.prepareTogether(ctx, slices.DeleteFunc(slices.Clone(st.natives), st.results.isOut), opts)
	for i, s := range st.natives {
		err, tried := outcomes[s]
		if !tried && !st.results.isOut(s) {
			var staged *guard.StagedPack
			if staged, err = s.storage.Stage(st.status.meter.Rewrite(ctx, i), opts); err == nil {
				st.staged[s] = staged
			}
		}
		refusesGarbage := st.req.needsGarbage() && len(opts.Garbage) > 0 && errtype.Is[*InvalidError](err)
		if refusesGarbage && !st.isMixed() {
			return st.prepareWithoutGarbage(ctx, s, err)
		}
		if err != nil {
			s.notePackError(ctx, err)
			st.results.record(s, err)
			errs = multi.Append(errs, st.results.failure(s))
		}
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	if len(st.staged) == 0 {
		if errs == nil { // all have failed since the garbage was found
			return &UnavailableError{Need: 1}
		}
		return errs
	}
	return nil
}

// prepareWithoutGarbage starts over after s has refused to remove garbage. The hosts of a cluster differ in
// pack-gc while it is being changed, and their backends must still hold the same objects.
func (st *packStaging) prepareWithoutGarbage(ctx context.Context, s *session, refusal error) error {
	st.m.cfg.Logger.Warn("pack removes no garbage, because a backend refuses to", "backend", s.Name(), "err", refusal)
	st.discard(ctx)
	st.garbage.disableGC()
	return st.prepare(ctx)
}

// prepareTogether prepares all backends at once if they have the space, and returns their outcomes. A backend without an
// outcome must still be prepared.
func (st *packStaging) prepareTogether(ctx context.Context, natives []*session, opts PackOptions) map[*session]error {
	if len(natives) < 2 || !haveRoomForAll(ctx, natives) {
		return nil
	}
	var rewrites sync.WaitGroup
	packs, errs := make([]*guard.StagedPack, len(natives)), make([]error, len(natives))
	for i := 1; i < len(natives); i++ {
		rewrites.Go(func() { packs[i], errs[i] = natives[i].storage.Stage(progress.WithStep(ctx, nil), opts) })
	}
	packs[0], errs[0] = natives[0].storage.Stage(st.status.meter.Rewrite(ctx, 0), opts)
	rewrites.Wait()

	outcomes := make(map[*session]error)
	for i, s := range natives {
		outcomes[s] = errs[i]
		if errs[i] == nil {
			st.staged[s] = packs[i]
		}
	}
	return outcomes
}

// haveRoomForAll reports whether each disk could take the new files of all backends, which may share it.
func haveRoomForAll(ctx context.Context, natives []*session) bool {
	needed, free := int64(0), int64(math.MaxInt64)
	for _, s := range natives {
		room, err := s.room(ctx, false)
		if err != nil || room.Data < 0 {
			return false
		}
		needed += room.Data
		free = min(free, room.Free)
	}
	return needed < free
}

// prepared returns the prepared backends, starting with the finder.
func (st *packStaging) prepared() []*session {
	all := slices.DeleteFunc(slices.Clone(st.natives), func(s *session) bool { return st.staged[s] == nil })
	if i := slices.Index(all, st.garbage.finder); i > 0 {
		all[0], all[i] = all[i], all[0]
	}
	return all
}

// cutAndSwitch sets st.cut and switches all backends, or returns either the garbage that was referenced
// again or an error. It releases the commit slot before returning.
func (st *packStaging) cutAndSwitch(ctx context.Context, isFirstAttempt bool) (linked []OID, err error) {
	g := st.garbage
	// Update the search of the other storages only in the first attempt, or after an undo. They may keep committing
	// uncertain references to equal oids, which would otherwise force a new preparation every time.
	if isFirstAttempt || g.othersLackUndo() {
		if linked, err = g.reachedSince(ctx, (*siblings.Search).Update); len(linked) > 0 || err != nil {
			return linked, err
		}
	}
	st.catchUp(ctx)
	// After a long preparation, catching up and checking for new references take long too. What is
	// committed meanwhile must not be left for the switch.
	if time.Since(st.began) >= shortPack {
		if linked = st.relinkedSoFar(ctx); len(linked) > 0 {
			return linked, nil
		}
		st.catchUp(ctx)
	}
	for _, s := range st.prepared() {
		if st.req.needsGarbage() && s != g.finder {
			break
		}
		linked, refused, err := st.cutBy(ctx, s)
		if err == nil || refused || ctx.Err() != nil {
			return linked, err
		}
		st.drop(ctx, s, err)
	}
	return nil, st.results.noneLeft()
}

// catchUp lets the prepared backends copy the concurrent commits, and drops those that fail.
func (st *packStaging) catchUp(ctx context.Context) {
	for _, s := range st.prepared() {
		if err := st.staged[s].CatchUp(ctx); err != nil {
			st.drop(ctx, s, err)
		}
	}
}

// relinkedSoFar returns the garbage that was referenced again, without blocking commits. It drops a
// finder that fails.
func (st *packStaging) relinkedSoFar(ctx context.Context) []OID {
	staged := st.staged[st.garbage.finder]
	if staged == nil {
		return nil
	}
	linked, err := staged.Relinked(ctx, st.garbage.asOf, func(context.Context) error { return nil })
	if err != nil {
		st.drop(ctx, st.garbage.finder, err)
		return nil
	}
	return linked
}

// cutBy makes the cut based on what s has read. refused reports that the error is not a failure of s.
func (st *packStaging) cutBy(ctx context.Context, s *session) (linked []OID, refused bool, err error) {
	m, g := st.m, st.garbage
	w := m.newCutWatchdog(ctx)
	defer w.close()
	decide := func(context.Context) error {
		err := w.blockCommits()
		if err == nil {
			err = g.checkUndos()
		}
		refused = err != nil
		if !refused {
			err = mayDecide(m.view.Load(), s)
		}
		w.Arm() // commits are blocked now
		return err
	}
	if !st.req.needsGarbage() {
		err = decide(ctx)
	} else {
		linked, err = st.staged[s].Relinked(w.ctx, g.asOf, decide)
		if !refused {
			err = w.explain(err)
		}
	}
	if err != nil || len(linked) > 0 {
		return linked, refused, err
	}
	if !w.locked {
		return nil, false, errors.New("backend checked for new references without requesting the commit lock")
	}
	if g.othersLackUndo() {
		if linked, err = g.reachedSince(w.ctx, (*siblings.Search).UpdateOwn); len(linked) > 0 || err != nil {
			return linked, true, w.explain(err)
		}
	}
	err = st.switchAll(ctx)
	return nil, err != nil, err
}

// switchAll records the cut and switches all prepared backends. The caller holds the commit slot.
func (st *packStaging) switchAll(ctx context.Context) error {
	cut, err := recordCut(ctx, st.garbage)
	if err != nil {
		return err
	}
	st.cut, cut.staging = cut, st
	started := cut.startNonNative(ctx)
	defer st.m.packing.Store(started)
	var wg sync.WaitGroup
	for _, s := range cut.sessions {
		staged := st.staged[s]
		switch {
		case !isNative(s) || st.results.failure(s) != nil: // nothing to switch
		case staged == nil:
			st.results.record(s, errors.New("backend rejoined during the pack and was not prepared"))
		default:
			wg.Go(func() { st.switchOne(ctx, s, staged) })
		}
	}
	wg.Wait()
	if started {
		cut.awaitNonNativeStart(ctx)
	}
	return nil
}

// switchOne switches one backend. As with a finish, a timeout is a fault, because the backend's
// state is then unknown.
func (st *packStaging) switchOne(ctx context.Context, s *session, staged *guard.StagedPack) {
	err := staged.Switch(context.WithoutCancel(ctx))
	if errtype.Is[*deadline.AbandonedError](err) {
		s.fault(fmt.Errorf("switch to the packed storage: %w", err))
	}
	st.results.record(s, err)
}

// drop records err for a backend that failed before its switch, and discards its prepared pack.
func (st *packStaging) drop(ctx context.Context, s *session, err error) {
	st.results.record(s, err)
	st.end(ctx, s)
}

// discard makes all backends delete their prepared state.
func (st *packStaging) discard(ctx context.Context) {
	for _, s := range st.prepared() {
		st.end(ctx, s)
	}
}

// cleanUp makes all backends delete the state that their switch has replaced.
func (st *packStaging) cleanUp(ctx context.Context) {
	for i, s := range st.prepared() {
		st.end(st.status.meter.CleanUp(ctx, i), s)
	}
}

// end ends the prepared pack of s. After the cut, an error counts as a failed pack of s. Before, it is only logged.
func (st *packStaging) end(ctx context.Context, s *session) {
	staged, logger := st.staged[s], st.m.cfg.Logger
	delete(st.staged, s)
	warn := func(err error) {
		if err != nil {
			logger.Warn("cannot discard prepared pack", "backend", s.Name(), "err", err)
		}
	}
	if staged.Busy() { // waiting here would block every operation that waits for packs
		logger.Warn("call from a cancelled pack has not returned yet", "backend", s.Name())
		staged.EndLater(context.WithoutCancel(ctx), warn)
		return
	}
	err := staged.End(context.WithoutCancel(ctx))
	failsPack := err != nil && st.cut != nil && st.results.failure(s) == nil
	if failsPack {
		st.results.record(s, err)
	} else {
		warn(err)
	}
}
