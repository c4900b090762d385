package raidstorage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/base/multi"
	"github.com/zeoraid/raidstorage/internal/base/progress"
	"github.com/zeoraid/raidstorage/internal/call/argcheck"
	"github.com/zeoraid/raidstorage/internal/disk/olddata"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/storage"
)

// Packing a mirror (rules K1-K9 and V6 in docs/develop/rules.md).
//
// A pack does not commute with commits, so the garbage is determined once, at one position in the
// commit order: the cut. A native backend is a GarbageFinder, which can pack by a garbage set that
// another backend has found. A non-native backend, such as a ZEO server, collects its own garbage.
//
// Each phase has its own type, and hands its result to the next:
//
//	wait     Wait for the backup (packRequest) and for running recoveries, and let no new one
//	         start (packRun).
//	plan     Choose the pack time, and the backends that can find the garbage (packPlan).
//	agree    Stop unless the backends agree on what stays (packAgreement).
//	find     A native backend finds the garbage as of the pack time, while commits continue.
//	         If non-native backends would remove more, stop or plan again. Subtract what other
//	         databases reach (garbageSearch).
//	cut      Holding the commit slot, let that backend read the remaining transactions. Store the pack
//	         horizon and the lock in the membership record, and mark all backends unpacked.
//	         Start the non-native packs, and give them Timeouts.PackSettle to begin (packCut).
//	pack     Commits continue. Native backends pack one at a time, all by the same set. If
//	         all are StagedPackers, they prepare first and switch at the cut (packStaging).
//	compare  Compare the objects that the backends hold as of the cut (rule K4), unless
//	         they are native and were identical (packComparison).
//	end      Remove the lock from the record. Backends that failed or were absent stay marked
//	         unpacked. Backends that lack an object which the others have are degraded.
//
// A pack yields to the recovery of a backend that has been opened, and then starts over (rule V6):
//
//	before the cut  Nothing has changed, and the prepared state is discarded.
//	from the cut    The pack does not yield until all backends are packed.
//	comparison      It yields if all backends are native, and so have removed the same set. The
//	                record is then as after a crash: unfinished, with all backends marked unpacked.
//
// Invariants: while the record holds the lock, or marks an in-sync backend unpacked, the backends
// may hold different garbage and old revisions. No backend is degraded for such a difference, a
// vote on which they disagree is rejected, and every undo is rejected. From the cut on, an undo at or
// before the pack horizon is rejected even if a backend could perform it (rule K5). A pack may
// remove the records of the last transaction, but LastTID never decreases.
//
// Crash points: before the cut is recorded, nothing has changed. After it, each backend is either
// packed or not, and none has been compared. The next startup removes the lock, leaves all backends
// marked unpacked, and repeats the pack (finishPack). A recovery compares an unpacked backend
// object by object (recovery_align.go).

// Pack implements [Packer]. All in-sync backends remove the same data. A pack and a resync
// are mutually exclusive, and Pack waits for running resyncs unless opts.NoWait is set.
// Reads and commits continue during the pack, but undo is rejected. Progress is reported in
// [Status] and in events.
//
// The resync of a failed backend interrupts a pack, except while backends are being changed.
// Pack then waits for the resync and starts over. With opts.NoWait, it returns a [*BusyError]
// instead, if it has changed nothing yet. Each backend can interrupt it twice.
//
// The pack time is capped at the last transaction. If all in-sync backends were already
// packed to a later time, they only delete the files that they have kept from that pack.
//
// With [Config.PackLimit], Pack first waits up to a minute for the backup to reach the pack time,
// unless opts.IgnoreBackup is set. If the backup is still behind, Pack lowers the pack time to the
// archived transaction and sets [PackProgress.Limited]. It returns an [*UnavailableError] if that
// transaction is unknown, or if an earlier pack time would not protect the backup.
//
// Pack first compares the in-sync backends. If they differ in an object that would stay, and no earlier
// pack explains that, it changes nothing and returns a [*DifferenceError].
//
// A backend whose pack fails stays in sync and is named in the returned error, which may
// combine several errors. A backend that afterwards lacks an object that the others have is
// degraded.
//
// Backends that determine their own garbage, such as ZEO servers, must not remove the last
// transaction entirely. If that transaction does not contain the root object, Pack may
// therefore commit the root object again, unchanged.
//
// Such backends may also remove more than a [storage.GarbageFinder] does: objects that were
// unreachable at the pack time and that a later transaction references again (see
// [storage.KeptFinder]). If a mirror has both kinds of backend and such objects exist, Pack first
// tries some later pack times, as far as opts.Through allows. If that does not help, it
// changes nothing and returns an [*InvalidError] that names the first such object.
func (m *Mirror) Pack(ctx context.Context, opts PackOptions) error {
	if m.view.Load().closed {
		return ErrClosed
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	if err := argcheck.PackTime(ctx, m, opts); err != nil {
		return err
	}
	if err := supportsWrite[Packer](m); err != nil {
		return err
	}
	if opts.Decided {
		if err := supports[storage.GarbageFinder](m); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(m.ctx, cancel)()
	req, err := m.limitToBackup(ctx, opts)
	if err == nil {
		err = m.runPack(ctx, req)
	}
	if m.closing() {
		return ErrClosed
	}
	return err
}

// runPack runs a pack, and starts it over whenever it has yielded to a recovery.
func (m *Mirror) runPack(ctx context.Context, req *packRequest) error {
	for {
		yield, err := newPackRun(m, req).run(ctx)
		if err == nil || yield.to == nil || ctx.Err() != nil {
			return err
		}
		m.cfg.Logger.Info("pack interrupted by a resync", "tid", yield.through, "by", yield.to.Holder)
		if !yield.afterCut && req.NoWait {
			return yield.to
		}
		ctx = olddata.Repeating(ctx, yield.afterCut)
		req.NoWait = false // undo is refused until a pack that has made its cut is completed
	}
}

// packYield describes where a recovery has interrupted a run.
type packYield struct {
	to       *BusyError // names the recovery; nil if the run was not interrupted
	through  TID
	afterCut bool
}

// packRun holds what the phases of a pack share. A run lasts from taking the maintenance lock to releasing it.
type packRun struct {
	m       *Mirror
	req     *packRequest
	status  *packStatus
	results *packResults
}

func newPackRun(m *Mirror, req *packRequest) *packRun {
	status := newPackStatus(m, req.Through, req.limited)
	return &packRun{m: m, req: req, status: status, results: &packResults{status: status, failed: make(map[*session]error)}}
}

// run goes through all phases once.
func (r *packRun) run(ctx context.Context) (packYield, error) {
	m := r.m
	ctx, cancel := context.WithCancel(loadhint.Background(ctx))
	if err := m.exclusion.BeginPack(ctx, r.status, r.req.NoWait, cancel); err != nil {
		cancel()
		return packYield{}, err
	}
	defer m.exclusion.End()
	defer m.packing.Store(false)
	defer cancel()
	if err := m.refuseHalfCollection(r.req); err != nil {
		return packYield{}, err
	}
	agreement := new(packAgreement)
	defer agreement.scans.Close()

	plan, cut, err := r.reachCut(ctx, agreement)
	if cut == nil {
		if err == nil {
			err = plan.removeOldFiles(ctx)
		}
		return packYield{to: m.exclusion.PinPack(), through: plan.through}, agreement.withFailures(err)
	}
	cut.packBackends(ctx, agreement)
	m.packing.Store(false)
	m.notifyPacked(ctx)
	comparison := compareAfterPack(ctx, cut, agreement)
	err = cut.end(ctx, comparison)
	return packYield{to: comparison.yielded, through: plan.through, afterCut: true}, agreement.withFailures(err)
}

// maxPackAttempts limits how often a pack is planned again, and how often one plan is prepared again,
// because garbage was referenced again.
const maxPackAttempts = 4

// reachCut returns the last plan and its cut. There is no cut after an error, or if there is nothing to
// pack. It plans again if the backends would be left with different objects, and a later pack time may
// help. If undos have forced restarts, further undos are rejected during the last attempt: with slow preparation,
// every attempt could otherwise meet an undo.
func (r *packRun) reachCut(ctx context.Context, agreement *packAgreement) (*packPlan, *packCut, error) {
	m := r.m
	defer m.pipeline.noUndo.Store(false) // after the cut, the membership record blocks undos
	restartedForUndo := false
	for attempt := 1; ; attempt++ {
		plan := newPackPlan(ctx, r)
		cut, err := attemptCut(ctx, plan, agreement)
		mismatch, ok := errors.AsType[*gcMismatchError](err)
		if !ok {
			return plan, cut, err
		}
		mayHelp := mismatch.retry || m.packTime(m.view.Load(), r.req.Through) > plan.through
		if attempt == maxPackAttempts || !mayHelp {
			return plan, nil, cmp.Or(m.faultLacking(ctx, mismatch.kept), error(mismatch))
		}
		m.cfg.Logger.Info("restarting pack", "tid", plan.through, "err", err)
		restartedForUndo = restartedForUndo || mismatch.retry
		isNextAttemptLast := attempt == maxPackAttempts-1
		if restartedForUndo && isNextAttemptLast {
			if err := m.pipeline.lock(ctx); err != nil { // no undo may be between vote and finish
				return plan, nil, err
			}
			m.pipeline.noUndo.Store(true)
			m.pipeline.unlock()
		}
	}
}

// attemptCut takes one plan through the phases up to the cut.
func attemptCut(ctx context.Context, plan *packPlan, agreement *packAgreement) (*packCut, error) {
	if plan.through == 0 {
		return nil, nil
	}
	if err := plan.begin(ctx); err != nil {
		return nil, err
	}
	finders, nothingToPack, err := plan.eligibleFinders(ctx)
	if err != nil {
		return nil, err
	}
	if err := agreement.check(ctx, plan); err != nil { // even with nothing to pack, because the old files are then removed
		return nil, err
	}
	if nothingToPack {
		return nil, nil
	}
	if plan.req.needsGarbage() {
		if finders, err = agreement.withoutLacking(finders); err != nil {
			return nil, err
		}
	}
	garbage := newGarbageSearch(plan, finders)
	garbage.searchSpanningUndo(ctx)
	if plan.canStage() {
		return newPackStaging(garbage).run(ctx)
	}
	return cutUnstaged(ctx, garbage)
}

// onlyOldFiles returns the options of a pack to time 0. It removes nothing from the log of a native backend,
// but deletes the files that the backend has kept from its previous pack.
func onlyOldFiles() PackOptions { return PackOptions{Decided: true} }

// removeOldFiles completes a pack that had no reason to make a cut.
func (p *packPlan) removeOldFiles(ctx context.Context) error {
	if olddata.IsRepeating(ctx) {
		return nil
	}
	m := p.m
	pack := func(ctx context.Context, s *session) error {
		if !isNative(s) {
			return nil
		}
		return s.storage.Pack(ctx, onlyOldFiles())
	}
	for _, b := range m.snapshots() {
		if s := b.session; s != nil && b.state == StateFollowing {
			m.run(func() { // nothing waits for a follower
				if err := pack(m.ctx, s); err != nil && !m.closing() {
					m.cfg.Logger.Warn("async backend was not packed", "backend", s.b.cfg.Name, "tid", p.through, "err", err)
				}
			})
		}
	}
	for _, s := range m.view.Load().sessions {
		if err := pack(ctx, s); err != nil {
			p.results.record(s, err)
		}
	}
	return p.results.err()
}

// PackPhase is a phase of a mirror's pack.
type PackPhase string

// The phases of a pack, in order.
const (
	PackWaiting   PackPhase = "wait"    // waiting for a resync, another pack or the backup
	PackFinding   PackPhase = "find"    // determining the garbage
	PackPreparing PackPhase = "prepare" // preparing the backends; nothing has changed yet
	PackPacking   PackPhase = "pack"    // packing the backends
	PackComparing PackPhase = "compare" // comparing the contents of the backends
)

// PackProgress describes the progress of a mirror's pack.
type PackProgress struct {
	Phase   PackPhase `json:"phase"`
	Started time.Time `json:"started"`
	Reason  string    `json:"reason,omitempty"` // what the pack is waiting for
	Through TID       `json:"through"`          // the pack time
	Cut     TID       `json:"cut"`              // the last transaction when the garbage was determined; 0 until then
	Garbage int64     `json:"garbage"`          // number of objects to remove, or -1 if only the backends know it
	Packed  []string  `json:"packed"`           // the backends that have completed the pack
	Failed  []string  `json:"failed"`           // the backends whose pack failed
	// Compared counts the objects that were compared.
	Compared int64 `json:"compared"`
	// Limited reports that Through is earlier than requested, because of [Config.PackLimit].
	Limited bool `json:"limited,omitempty"`
	// Kept counts the objects that stay only because another storage of the server refers to them, by
	// the name of that storage.
	Kept map[string]int64 `json:"kept,omitempty"`
	// NonPickles counts the unreachable objects that stay because their records are not pickles.
	NonPickles int64 `json:"non_pickles,omitempty"`
	// Unreadable names a storage whose references cannot be read, or a database on another server. No garbage is removed then.
	Unreadable string `json:"unreadable,omitempty"`
	// Advice says why more garbage may stay than other storages use, and gives the remedy.
	Advice string `json:"advice,omitempty"`
	// Done estimates the fraction of the work that is done, and Left the time left. Each is 0 if unknown.
	// They are set in [Status], but not in events.
	Done float64  `json:"done,omitempty"`
	Left Duration `json:"left_ns,omitempty"`
}

// String describes the progress in one line.
func (p *PackProgress) String() string {
	s := fmt.Sprintf("pack to %v: %s", p.Through, p.Phase)
	if p.Reason != "" {
		s += " for " + p.Reason
	}
	if p.Cut != 0 && p.Garbage >= 0 {
		s += fmt.Sprintf(", %d objects to remove", p.Garbage)
	}
	if len(p.Packed) > 0 {
		s += fmt.Sprintf(", packed %v", p.Packed)
	}
	if len(p.Failed) > 0 {
		s += fmt.Sprintf(", failed %v", p.Failed)
	}
	if p.Compared > 0 {
		s += fmt.Sprintf(", %d objects compared", p.Compared)
	}
	return s
}

// packProgress returns the progress of the running or waiting pack, or nil.
func (m *Mirror) packProgress() *PackProgress {
	status, ok := m.exclusion.Pack()
	if !ok {
		return nil
	}
	p := *status.current.Load()
	done, left := status.meter.Estimate()
	p.Done, p.Left = done, Duration(left)
	return &p
}

// packStatus publishes the progress of one run of a pack. It is safe for concurrent use.
type packStatus struct {
	m       *Mirror
	meter   progress.Pack
	current atomic.Pointer[PackProgress] // replaced, never modified

	mu        sync.Mutex // orders the updates and their events; taken before Mirror.mu
	lastEvent time.Time
}

func newPackStatus(m *Mirror, through TID, limited bool) *packStatus {
	s := &packStatus{m: m}
	s.current.Store(&PackProgress{Phase: PackWaiting, Started: m.now(), Through: through, Garbage: -1, Limited: limited})
	return s
}

func (s *packStatus) String() string { return s.current.Load().String() }

func (s *packStatus) Started() time.Time { return s.current.Load().Started }

// Waits implements maintenance.Pack. It needs no lock, because the pack has not begun.
func (s *packStatus) Waits(holder string) {
	p := *s.current.Load()
	p.Reason = ""
	if holder != "" {
		p.Reason = "a " + holder
	}
	s.current.Store(&p)
	if holder != "" {
		s.m.emit(Event{Kind: EventPack, Pack: &p})
	}
}

// announce updates the progress and emits an event.
func (s *packStatus) announce(update func(*PackProgress)) { s.update(true, update) }

// note updates the progress, and emits an event unless there has been one recently.
func (s *packStatus) note(update func(*PackProgress)) { s.update(false, update) }

func (s *packStatus) update(always bool, update func(*PackProgress)) {
	now := s.m.now()
	s.mu.Lock()
	defer s.mu.Unlock()
	p := *s.current.Load()
	update(&p)
	s.current.Store(&p)
	if always || now.Sub(s.lastEvent) >= progressInterval {
		s.lastEvent = now
		s.m.emit(Event{Kind: EventPack, Pack: &p})
	}
}

// errFailedMeanwhile replaces the success of a call to a backend whose session has ended.
var errFailedMeanwhile = errors.New("backend failed during the operation")

// packResults collects the outcome of each backend's pack. A failed pack does not degrade the backend, because
// its data is unchanged. packResults is safe for concurrent use.
type packResults struct {
	status *packStatus

	mu     sync.Mutex // guards failed
	failed map[*session]error
}

// record records the outcome for s.
func (r *packResults) record(s *session, err error) {
	if err == nil && s.dead.Load() {
		err = errFailedMeanwhile
	}
	name := s.Name()
	if err == nil {
		s.m.damage.packed(name)
		r.status.announce(func(pp *PackProgress) { pp.Packed = append(slices.Clone(pp.Packed), name) })
		return
	}
	r.mu.Lock()
	r.failed[s] = &BackendError{Backend: name, Op: "pack", Err: err}
	r.mu.Unlock()
	r.status.announce(func(pp *PackProgress) { pp.Failed = append(slices.Clone(pp.Failed), name) })
}

// failure returns the error recorded for s, if any.
func (r *packResults) failure(s *session) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.failed[s]
}

// isOut reports whether s can take no further part in the pack.
func (r *packResults) isOut(s *session) bool { return s.dead.Load() || r.failure(s) != nil }

// err returns all recorded errors, or nil.
func (r *packResults) err() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return multi.Values(r.failed)
}

// noneLeft returns the error that explains why no backend is left.
func (r *packResults) noneLeft() error {
	if err := r.err(); err != nil {
		return err
	}
	return &UnavailableError{Need: 1} // their sessions have ended
}

// Bounds of the backoff for repeating an interrupted pack. Each attempt may delete the old file
// that the last pack kept, and may fill the disk before it fails. Attempts that would fail in the
// same way are therefore far apart.
const (
	minFullDiskBackoff = 10 * time.Minute
	maxPackBackoff     = 6 * time.Hour
)

// finishPack repeats a pack that a crash interrupted. Only a completed pack establishes that the
// backends hold the same objects, and lets recoveries pack their targets to match. finishPack
// returns when a pack has completed, when retrying is pointless, or when the mirror closes.
func (m *Mirror) finishPack() {
	attempts, warned := m.newBackoff(), false
	for m.ctx.Err() == nil {
		u := m.unfinished()
		if u == nil {
			return
		}
		err := m.Pack(olddata.Repeating(m.ctx, true), PackOptions{Through: u.Through, GC: u.GC})
		switch {
		case m.closing():
			return
		case m.unfinished() == nil:
			m.cfg.Logger.Info("interrupted pack was rerun", "tid", u.Through, "err", err)
			return
		case err == nil, errtype.Is[*gcMismatchError](err), errors.Is(err, errors.ErrUnsupported):
			m.cfg.Logger.Warn("cannot rerun interrupted pack; run pack manually", "tid", u.Through, "err", err)
			return
		}
		pause, level := m.packBackoff(&attempts, err), slog.LevelInfo
		if !warned && pause >= minFullDiskBackoff {
			warned, level = true, slog.LevelWarn
		}
		m.cfg.Logger.Log(m.ctx, level, "cannot rerun interrupted pack yet; will retry", "tid", u.Through, "next_attempt", pause, "err", err,
			"hint", "wait, or fix the cause and run pack manually")
		if backoff.Sleep(m.ctx, pause) != nil {
			return
		}
	}
}

// packBackoff returns how long to wait after a pack that failed with err.
func (m *Mirror) packBackoff(attempts *backoff.Backoff, err error) time.Duration {
	attempts.Min, attempts.Max = m.cfg.RetryMin, max(m.cfg.RetryMax, maxPackBackoff)
	switch {
	case osfile.IsFull(err), errtype.Is[*CorruptError](err), errtype.Is[*DifferenceError](err):
		attempts.Min = minFullDiskBackoff
	case errtype.Is[*UnavailableError](err), errtype.Is[*BusyError](err): // the pack did not start
		attempts.Max = m.cfg.RetryMax
	}
	return attempts.Next()
}

func (m *Mirror) unfinished() *UnfinishedPack { return m.membership().Unfinished }
