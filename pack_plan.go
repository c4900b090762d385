package raidstorage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/base/multi"
	"github.com/zeoraid/raidstorage/internal/inspect/past"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/packtime"
	"github.com/zeoraid/raidstorage/storage"
)

// This file chooses the pack time. It is at most the requested time. Three things can lower it, or make the pack fail.
//
// The backup (rule K11). A pack does not pass the last archived transaction.
//
// The last transaction (rule K6). Python's FileStorage removes a transaction entirely if all its
// objects are garbage. If that was the last one, the log ends earlier after a restart, and the
// backend appears to have lost an acknowledged commit. Packing to an earlier time is safe, but
// never frees what the last transaction unlinked. With a non-native backend, the pack time may
// therefore reach the last transaction only if that contains the root object, which is never garbage,
// or, in a pack without GC, the data of any object. Otherwise the mirror first commits the root object
// again, unchanged: the anchor.
//
// Earlier packs. A backend that was packed to a later time cannot find the garbage.

// packRequest is a call of Pack, with a pack time that the backup allows. It outlasts the runs of the pack.
// Later phases change it in two ways only: they turn off GC if no garbage can be removed safely, and NoWait
// after a yield.
type packRequest struct {
	PackOptions
	limited bool // Through was lowered to the archived transaction
}

// needsGarbage reports whether a backend must find the garbage.
func (req *packRequest) needsGarbage() bool { return req.GC && !req.Decided }

// limitToBackup waits for the backup, and lowers the pack time to what is archived. It runs before the
// pack excludes recoveries, so that a stalled backup cannot delay them.
func (m *Mirror) limitToBackup(ctx context.Context, opts PackOptions) (*packRequest, error) {
	req, v := &packRequest{PackOptions: opts}, m.view.Load()
	if m.cfg.PackLimit == nil || opts.IgnoreBackup {
		return req, nil
	}
	need := min(opts.Through, v.last)
	// A ZEO server also removes the later blobs of an object that was unreachable at the pack time,
	// and only a native backend can detect such an object. Without a native backend, no earlier time is safe.
	isUncheckedGC := opts.GC && !slices.ContainsFunc(v.sessions, isNative)
	if isUncheckedGC {
		need = v.last
	}
	archived, err := packtime.AwaitBackup(ctx, m.cfg.PackLimit, need, func() {
		m.emit(Event{Kind: EventPack, Pack: &PackProgress{
			Phase:   PackWaiting,
			Reason:  "the backup",
			Started: m.now(),
			Through: need,
			Garbage: -1,
		}})
	})
	if err != nil {
		return nil, err
	}
	if archived < need {
		unfinished := m.unfinished()
		mustFinishLaterPack := unfinished != nil && archived < unfinished.Through
		if isUncheckedGC || opts.Decided || mustFinishLaterPack {
			return nil, packtime.BackupRefusal(fmt.Errorf("the backup has reached %v, but must reach %v", archived, need))
		}
		if m.hasNonNative(v) { // such a backend rounds the pack time up
			archived -= min(archived, packMargin)
		}
		req.limited = true
		m.cfg.Logger.Warn("pack time lowered because the backup is behind", "tid", archived, "requested", need)
	}
	req.Through = min(opts.Through, archived) // also bounds later attempts, which see newer commits
	return req, nil
}

// packPlan is the pack time of one attempt, and the backends for which it was chosen. It is immutable, and
// the later phases embed it.
type packPlan struct {
	*packRun
	through  TID // 0 if there is nothing to pack
	view     *view
	natives  []*session // of view.sessions; saved because a nested mirror may stop being native
	needKept bool       // the finder must also report what non-native backends would remove
}

// newPackPlan chooses the pack time before anything is read, so that concurrent commits count as later.
func newPackPlan(ctx context.Context, r *packRun) *packPlan {
	p := &packPlan{packRun: r}
	p.view, p.through = r.m.anchorPack(ctx, r.req)
	p.natives = slices.DeleteFunc(slices.Clone(p.view.sessions), nonNative)
	p.needKept = r.req.needsGarbage() && p.hasNatives() && (p.isMixed() || r.m.hasFollower())
	return p
}

func (p *packPlan) hasNatives() bool { return len(p.natives) > 0 }

// isMixed reports whether there are both native and non-native backends.
func (p *packPlan) isMixed() bool { return p.hasNatives() && !p.allNative() }

func (p *packPlan) allNative() bool { return p.hasNatives() && len(p.natives) == len(p.view.sessions) }

// canStage reports whether there are native backends, and all of them can prepare their packs.
func (p *packPlan) canStage() bool {
	return p.hasNatives() && !slices.ContainsFunc(p.natives, func(s *session) bool {
		_, err := Can[storage.StagedPacker](s.storage)
		return err != nil
	})
}

// compareRate returns the rate limit of the comparisons in bytes per second, or 0 for none.
func (p *packPlan) compareRate() int64 {
	return cmp.Or(p.req.CompareBytesPerSecond, p.m.cfg.CompareBytesPerSecond)
}

// begin announces the plan, or refuses it because non-native backends could remove objects in use.
func (p *packPlan) begin(ctx context.Context) error {
	m := p.m
	if err := m.refuseBlindCollection(p.req.PackOptions, p.view.sessions...); err != nil {
		return err
	}
	metered := len(p.natives)
	if p.isMixed() { // non-native backends report no progress
		metered = 0
	}
	p.status.meter.Plan(metered, p.req.needsGarbage())
	p.status.announce(func(pp *PackProgress) { pp.Phase, pp.Through = PackFinding, p.through })
	if !p.req.GC || m.siblings.NoGC() || p.hasNatives() { // a native backend finds what ZEO servers would lose
		return nil
	}
	if err := past.CheckPackTime(ctx, m, m.membership().PackHorizon, p.through); err != nil {
		return err
	}
	return m.refuseUnsearched(ctx)
}

// eligibleFinders returns the native backends that know what was reachable at the pack time. nothingToPack reports
// that all backends were already packed to a later time.
//
// A backend that was packed to a later time can neither find the garbage nor predict what a non-native
// backend would remove. If this applies to all native backends but not to all others, the pack is rejected.
// The pack times are read from the logs, because the membership record does not know of packs made outside
// the mirror.
func (p *packPlan) eligibleFinders(ctx context.Context) (finders []*session, nothingToPack bool, err error) {
	if p.req.Decided || !p.hasNatives() {
		return p.natives, false, nil
	}
	last := p.view.last
	later, failed := compare.PackedLater(ctx, p.natives, p.through, last)
	if err := ctx.Err(); err != nil {
		return nil, false, err
	}
	finders = slices.DeleteFunc(slices.Clone(p.natives), func(s *session) bool { return later[s] || failed[s] != nil })
	switch {
	case len(finders) > 0:
		return finders, false, nil
	case len(failed) > 0:
		return nil, false, multi.Values(failed)
	}
	others := slices.DeleteFunc(slices.Clone(p.view.sessions), isNative)
	later, failed = compare.PackedLater(ctx, others, p.through, last)
	for _, s := range others {
		switch {
		case failed[s] != nil:
			return nil, false, failed[s]
		case later[s]: // nothing to pack on this backend either
		case !p.req.GC: // the backend reports itself that this is unsupported
			return p.natives, false, nil
		case p.through < min(p.req.Through, last): // only packMargin made the time too early
			cause := fmt.Errorf("backend %s is not packed as far as the other backends; pack again after the next transaction", s.Name())
			return nil, false, &UnavailableError{Err: cause}
		default:
			return nil, false, &gcMismatchError{refusal: &InvalidError{Op: "pack", Reason: fmt.Sprintf(
				"cannot determine the garbage of backend %s: all backends that could do so are packed to a time later than %v; pack to a later time",
				s.Name(), p.through)}}
		}
	}
	if len(others) == 0 && (p.m.unfinished() != nil || p.m.membership().mayBePackedDifferently()) {
		return p.natives, false, nil // nothing is removed, but the backends are compared
	}
	p.m.cfg.Logger.Info("nothing to pack: backends are already packed to a later time", "tid", p.through)
	return nil, true, nil
}

// isNative reports whether s can pack by a garbage set that another backend has found.
func isNative(s *session) bool {
	return s.replica.Supports(reflect.TypeFor[storage.GarbageFinder]())
}

func nonNative(s *session) bool { return !isNative(s) }

// hasNonNative reports whether an in-sync or asynchronous backend collects its own garbage.
func (m *Mirror) hasNonNative(v *view) bool {
	return slices.ContainsFunc(v.sessions, nonNative) || m.hasNonNativeFollower()
}

// hasFollower reports whether any backend is asynchronous.
func (m *Mirror) hasFollower() bool {
	return slices.ContainsFunc(m.snapshots(), func(s snapshot) bool { return s.role.Actual == RoleAsync })
}

// packMargin is 10 ms. It keeps the pack time before the last transaction on storages that round
// the time, such as ZEO servers.
const packMargin = TID(1<<32) / 6000

// packMarginTime is packMargin as a duration.
const packMarginTime = 10 * time.Millisecond

// packTime returns the pack time for a pack that starts at v and writes no anchor.
func (m *Mirror) packTime(v *view, asked TID) TID {
	through := min(asked, v.last)
	if m.hasNonNative(v) {
		through = min(through, v.last-min(v.last, packMargin))
	}
	return through
}

// anchorDescription identifies the anchor transaction in the undo log.
const anchorDescription = "before a pack: the root object is written again, unchanged"

// anchorPack returns the view and the pack time to start with, after committing an anchor if one is
// needed. If that commit fails, the pack proceeds with an earlier time and frees less.
func (m *Mirror) anchorPack(ctx context.Context, req *packRequest) (*view, TID) {
	v := m.view.Load()
	through := m.packTime(v, req.Through)
	if req.Decided || through == 0 || through == min(req.Through, v.last) {
		return v, through
	}
	lastSurvives, err := survivesPack(ctx, m, v.last, req.GC)
	if lastSurvives && !m.hasNonNativeFollower() { // followers are always packed to before their last transaction
		return v, min(req.Through, v.last)
	}
	var anchor TID
	if err == nil {
		<-time.After(2 * packMarginTime) // the anchor must be later by more than the margin
		anchor, err = m.writeRootAgain(ctx, anchorDescription)
	}
	if err != nil {
		if ctx.Err() == nil {
			m.cfg.Logger.Warn("pack keeps objects unlinked by the last transaction", "err", err)
		}
		return v, through
	}
	m.cfg.Logger.Info("rewrote the root object unchanged so that the pack removes objects unlinked by the last transaction", "tid", anchor)
	return m.view.Load(), min(req.Through, v.last)
}

// survivesPack reports whether a pack to transaction tid certainly keeps one of its records: a revision of the
// root object or, without gc, of any object.
func survivesPack(ctx context.Context, s Storage, tid TID, gc bool) (bool, error) {
	for txn, err := range s.Iterate(loadhint.IgnoreBlobs(ctx), tid, tid) {
		if err != nil {
			return false, err
		}
		for r, err := range txn.Records {
			if err != nil {
				return false, err
			}
			if r.Data != nil && (r.OID == 0 || !gc) {
				return true, nil
			}
		}
	}
	return false, nil
}

// anchorAttempts limits the retries after conflicts on the root object.
const anchorAttempts = 5

// writeRootAgain commits the root object unchanged.
func (m *Mirror) writeRootAgain(ctx context.Context, description string) (tid TID, err error) {
	for range anchorAttempts {
		var root Revision
		if root, err = m.LoadBefore(ctx, 0, MaxTID); err != nil {
			return 0, err
		}
		if tid, err = m.commitOwn(ctx, Meta{Description: []byte(description)}, 0, root); !errtype.Is[*ConflictError](err) {
			return tid, err
		}
	}
	return 0, err
}

// commitOwn commits one revision on the mirror's own behalf.
func (m *Mirror) commitOwn(ctx context.Context, meta Meta, oid OID, rev Revision) (TID, error) {
	txn, err := m.Begin(ctx, meta)
	if err != nil {
		return 0, err
	}
	t := txn.(*mirrorTxn)
	if err = t.Store(ctx, oid, rev.Serial, rev.Data); err == nil {
		_, err = t.Vote(ctx)
	}
	if err != nil {
		return 0, errors.Join(err, t.Abort(context.WithoutCancel(ctx)))
	}
	return t.finishOwn(ctx)
}

// finishOwn finishes a voted transaction of the mirror itself. It notifies the subscribers, because
// a server otherwise learns only of its clients' commits.
func (t *mirrorTxn) finishOwn(ctx context.Context) (TID, error) {
	m := t.m
	if !t.state.CompareAndSwap(txnVoted, txnEnded) { // Close has aborted it
		return 0, ErrClosed
	}
	err := m.finish(context.WithoutCancel(ctx), t, nil, func(err error) {
		if err == nil {
			m.notify(t.invalidation())
		}
	})
	t.m.throttle.Settle(&t.ticket, true)
	t.log.release()
	return t.meta.TID, err
}
