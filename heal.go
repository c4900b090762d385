package raidstorage

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/mirror/verify"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/state/damage"
	"github.com/zeoraid/raidstorage/storage"
)

// A file backend repairs itself within the read that meets the damage; see package heal. It accepts only what
// satisfies its own sums, so every open storage is a source, whatever its state. That read may belong to a vote, a
// pack or the start, so its sources take only locks that guard memory.
//
// The backend reports each fault, and the mirror draws the consequences. Each is counted, and a new one brings the
// scrub forward. Damage that is left is listed (knownDamage). A backend that cannot repair itself is copied again
// (recovery.rebuild), and one whose disk keeps producing errors is retired: it waits for an operator.
//
// The number of faults does not distinguish such a disk from one accident, which can hit thousands of blobs that are found
// over days. Incidents do. A new one begins when a place fails again after its repair, or after a complete scrub.
//
// A retired backend also returns after a restart, and for as long as commits or a repair need it.

const (
	// A disk with maxIncidents within incidentWindow is worn out.
	maxIncidents   = 10
	incidentWindow = 30 * 24 * time.Hour
	// rebuildIncidents is the weight of a full resync, each of which saves a copy of the log.
	rebuildIncidents = 4
	// maxPlaces bounds the places that are remembered for a backend.
	maxPlaces = 4096
	// maxRepairEvents, per backend and minute, keeps one incident from flooding the log and the history.
	maxRepairEvents = 10
)

var (
	errWornOut      = errors.New("its disk keeps returning damaged data or read errors; replace the disk, then recover the backend")
	errUnrepairable = errors.New("it has damage that cannot be repaired in place, and needs a full resync")
)

// healing is the state of the checked reads of a mirror.
type healing struct {
	outer   heal.Peers  // if the mirror is a backend of another
	started atomic.Bool // the start is complete

	mu sync.Mutex // guards backendChecks; taken before Mirror.mu
}

// backendChecks is the state of the checked reads of a backend. It outlasts a reopening.
type backendChecks struct {
	errors       atomic.Int64
	waiting      atomic.Int32 // calls of awaitPeers
	unrepairable atomic.Bool
	wornOut      atomic.Bool
	compared     atomic.Bool // a scrub has tried to adopt the data that has no sums

	disputes []damage.Entry // the differences that were listed when it was disabled; guarded by Mirror.mu

	repaired    map[faultPlace]bool // during the current incident
	incidents   []time.Time         // the latest maxIncidents
	events      int
	eventsSince time.Time
}

type faultPlace struct {
	path   string
	offset int64
}

var _ heal.Peers = (*backend)(nil)

// Sources implements heal.Peers.
func (b *backend) Sources(ctx context.Context) iter.Seq2[heal.Source, error] {
	return func(yield func(heal.Source, error) bool) {
		m := b.m
		// Archives and some backends become reachable only after the start, which therefore must not wait for them.
		starting := !m.healing.started.Load() && !m.closing()
		for _, other := range b.peers(ctx, starting) {
			switch s := other.session; {
			case s != nil && !s.timedOut.Load():
				for _, source := range s.replica.Sources() {
					if !other.isInSyncSet() {
						source = heal.Outsider{Source: source}
					}
					if !yield(source, nil) {
						return
					}
				}
			case starting || other.role.Actual == RoleSpare:
			case !yield(nil, &UnavailableError{Err: fmt.Errorf("backend %s may have an intact copy, but is %v", other.name, other.state)}):
				return
			}
		}
		if starting {
			return
		}
		for _, source := range m.archived.Sources() {
			if !yield(heal.Outsider{Source: source}, nil) {
				return
			}
		}
		if m.healing.outer != nil {
			m.healing.outer.Sources(ctx)(yield)
		}
	}
}

// reading returns the context in which the start examines the open backends. A single one has no source yet. It would
// take its damage for lost, and serve that to the first clients although a backup or an absent backend is intact.
func (st *startup) reading(ctx context.Context) context.Context {
	if open := slices.DeleteFunc(st.m.snapshots(), func(s snapshot) bool { return s.session == nil }); len(open) < 2 {
		return heal.WithMode(ctx, heal.Unchecked)
	}
	return ctx
}

// isInSyncSet reports whether the membership record lists the backend as in sync, which it does even during the start.
func (s snapshot) isInSyncSet() bool { return s.entry().InSync }

// peers returns the other backends, in the order of Sources.
func (b *backend) peers(ctx context.Context, starting bool) []snapshot {
	if starting {
		b.awaitPeers(ctx)
	}
	cost := func(s snapshot) int {
		switch {
		case !s.isInSyncSet():
			return 3
		case !s.serving():
			return 2
		case s.session.remote != nil && !s.backend.cfg.Near:
			return 1
		}
		return 0
	}
	others := slices.DeleteFunc(b.m.snapshots(), func(s snapshot) bool { return s.backend == b })
	slices.SortStableFunc(others, func(x, y snapshot) int { return cost(x) - cost(y) })
	return others
}

// openingPollInterval is how often awaitPeers looks at the backends.
const openingPollInterval = 20 * time.Millisecond

// awaitPeers waits for the start's first attempts to open the other backends, which have timeouts of their own. Of two
// backends that wait for each other, one continues.
func (b *backend) awaitPeers(ctx context.Context) {
	b.checks.waiting.Add(1)
	defer b.checks.waiting.Add(-1)
	opening := func(s snapshot) bool {
		waitsForB := s.backend.checks.waiting.Load() > 0 && s.name <= b.cfg.Name
		return s.session == nil && s.unexamined() && s.role.Actual == RoleFull && !waitsForB
	}
	for !b.m.closing() && slices.ContainsFunc(b.m.snapshots(), opening) && backoff.Sleep(ctx, openingPollInterval) == nil {
		deadline.Report(ctx)
	}
}

// Report implements heal.Peers.
func (b *backend) Report(f heal.Fault) {
	m, c := b.m, &b.checks
	isNew := m.reportFault(b.cfg.Name, f)
	if isNew && (f.ReadError || f.Outcome != heal.Unreadable) { // lasting damage counts once, and a locked file is none
		c.errors.Add(1)
	}
	switch {
	case f.Outcome == heal.Repaired:
		b.editChecks(func(*backendChecks) { b.noteRepairLocked(f) })
	case f.Outcome == heal.Unrepairable && !f.Auxiliary:
		c.unrepairable.Store(true)
	}
}

// CountReadErrors implements heal.ReadErrorCounter.
func (b *backend) CountReadErrors(n int64) { b.checks.errors.Add(n) }

// reportFault updates the known damage, and reports whether the place was not listed. backend is empty for the state directory.
func (m *Mirror) reportFault(backend string, f heal.Fault) (isNew bool) {
	result := m.verifier.NoteFault(backend, f)
	// Each read of lasting damage would otherwise ask for another scrub. One that follows -keep-all would defeat it.
	if result == damage.Added && f.Outcome != heal.Reported && !f.Auxiliary {
		m.scrubbing.scheduleEarly()
	}
	return result != damage.Known
}

func (b *backend) noteRepairLocked(f heal.Fault) {
	m, c, place := b.m, &b.checks, faultPlace{f.Path, f.Offset}
	if c.repaired == nil || c.repaired[place] {
		c.repaired = make(map[faultPlace]bool)
		c.addIncidentsLocked(1)
	}
	if len(c.repaired) < maxPlaces {
		c.repaired[place] = true
	}
	b.repairs.Add(1)
	if time.Since(c.eventsSince) >= time.Minute {
		c.events, c.eventsSince = 0, time.Now()
	}
	if c.events++; c.events <= maxRepairEvents {
		m.emit(Event{Kind: EventRepair, Backend: b.cfg.Name, Reason: fmt.Sprintf("backend %s: %s", b.cfg.Name, damage.DescribeFault(f))})
	}
	m.damage.wake()
	m.scrubbing.scheduleEarly()
}

func (c *backendChecks) addIncidentsLocked(n int) {
	c.incidents = append(c.incidents, slices.Repeat([]time.Time{time.Now()}, n)...)
	c.incidents = c.incidents[max(0, len(c.incidents)-maxIncidents):]
	c.wornOut.Store(len(c.incidents) == maxIncidents && time.Since(c.incidents[0]) < incidentWindow)
}

// editChecks calls edit with the state of b.
func (b *backend) editChecks(edit func(*backendChecks)) {
	b.m.healing.mu.Lock()
	defer b.m.healing.mu.Unlock()
	edit(&b.checks)
}

// forgetFaults is for a backend that was removed, or whose data is about to be copied again.
func (b *backend) forgetFaults() {
	b.m.damage.Sweep(b.cfg.Name, damage.Always, damage.Record, damage.Contents, damage.Block, damage.Blob, damage.File)
	b.editChecks(func(c *backendChecks) { c.repaired = nil })
	b.checks.unrepairable.Store(false)
}

// needsRebuild reports whether b still has damage after a fault that could not be repaired in place.
func (b *backend) needsRebuild() bool {
	if b.checks.unrepairable.Load() && !b.hasFaultsLeft() {
		b.checks.unrepairable.Store(false)
	}
	return b.checks.unrepairable.Load()
}

// clearIncidents is for a backend that an operator recovers, perhaps on a new disk.
func (c *backendChecks) clearIncidents() {
	c.incidents = nil
	c.wornOut.Store(false)
}

// settleChecks draws the consequences of a complete verification that was allowed to repair.
func (m *Mirror) settleChecks(ctx context.Context, opts verify.Options, r VerifyReport) {
	for _, s := range m.view.Load().sessions {
		name := s.Name()
		if !slices.Contains(r.Backends, name) {
			continue
		}
		s.refreshCoverage(ctx)
		if opts.Unattended && len(r.Backends) > 1 && !slices.Contains(opts.Missed, name) {
			s.b.checks.compared.Store(true)
		}
		isLeft := func(f Finding) bool { return f.Backend == name && !f.Repaired && !f.Lost }
		if opts.Unattended && r.Unread[name] == "" && !slices.ContainsFunc(r.Listed, isLeft) {
			s.b.editChecks(func(c *backendChecks) { c.repaired = nil })
		}
	}
}

// hasFaultsLeft reports whether a read has met damage in the log or the blobs of b that is still there.
func (b *backend) hasFaultsLeft() bool { return b.m.damage.Has(b.cfg.Name, damage.Block, damage.Blob) }

// dispensable reports whether another serving backend has no known damage for which it may need b.
func (b *backend) dispensable() bool {
	sessions := b.m.view.Load().sessions
	return slices.ContainsFunc(sessions, func(s *session) bool {
		return s.b != b && !s.b.hasFaultsLeft() && !b.m.damage.isAvoidable(s, sessions)
	})
}

// retired reports whether b waits for an operator. A bad disk is better than none, so it returns when it is needed.
func (b *backend) retired() bool {
	return b.checks.wornOut.Load() && b.dispensable() && !b.m.lacksWriteQuorum()
}

// watchSums follows the sums and the faults of s until it is dead or closed.
func (s *session) watchSums() {
	for !s.dead.Load() {
		s.refreshCoverage(s.m.ctx)
		if reason := s.reasonToLeave(); reason != nil && !s.leave(reason) {
			backoff.Sleep(s.m.ctx, s.m.cfg.RetryMax) // each attempt holds up the commits
		}
		select {
		case <-time.After(backoff.UntilTick(healthCheckInterval)):
		case <-s.replica.Quit():
			return
		case <-s.m.ctx.Done():
			return
		}
	}
}

// reasonToLeave returns why s should be taken out of service now, or nil.
func (s *session) reasonToLeave() error {
	switch {
	case !s.m.healing.started.Load():
	case s.b.retired():
		return errWornOut
	case s.b.needsRebuild() && s.b.dispensable() && s.replica.Supports(reflect.TypeFor[storage.Truncater]()):
		return errUnrepairable
	}
	return nil
}

// leave takes s out of service if the quorums allow that. It returns false if an attempt has failed.
func (s *session) leave(reason error) bool {
	m, t := s.m, s.m.tunables()
	if s.b.snapshot().state == StateFollowing {
		s.fault(reason)
	}
	if !s.serves() || len(m.view.Load().sessions) <= max(t.WriteQuorum, t.StartQuorum) {
		return true
	}
	locked, err := m.env().Lock(m.ctx)
	if err != nil {
		return false
	}
	defer locked.Unlock()
	if !s.serves() || !s.b.dispensable() {
		return true
	}
	kept, err := locked.Degrade(m.ctx, []string{s.Name()}, func(string) string { return reason.Error() })
	return kept == "" && err == nil
}

// Only a verification reads all data, so the mirror lists the damage that any operation has seen; see package damage.
// knownDamage has that list saved, raises WarningDamage for it, and rereads its places when they may have
// changed. A transaction leaves the list only when it is intact or gone on every backend (rule V16).
//
// Without checked reads, loads avoid only the first 100 damaged transactions of a backend.
//
// If the last scrub has left differences, a restart brings the next one forward.

// knownDamage owns the list and WarningDamage.
type knownDamage struct {
	*damage.List
	m       *Mirror
	changed chan struct{} // signals that the backends or their logs have changed; capacity 1
	// moved, unless 0, is the epoch before which a start, a pack or a resync may have replaced or removed the other listed places.
	moved atomic.Uint64
	saver *damage.Saver
}

func (d *knownDamage) init(m *Mirror) {
	d.m, d.changed = m, make(chan struct{}, 1)
	d.List = damage.NewList(func() {
		d.saver.Changed()
		m.rerank()
		m.refreshDamageWarning()
	})
	d.saver = damage.NewSaver(d.List, damage.SaverConfig{
		Timeout: func() time.Duration { return m.tunables().Timeouts.Register }, RetryDelay: m.cfg.RetryMin, Logger: m.cfg.Logger,
	})
}

// signal makes c, which has capacity 1, ready.
func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// any reports whether an available backend is known to have a damaged transaction.
func (d *knownDamage) any() bool { return d.Transactions().Any() }

// has reports whether transaction tid is known to be damaged on the backend of s.
func (d *knownDamage) has(s *session, tid TID) bool {
	return d.any() && d.Transactions().Has(s.b.cfg.Name, tid)
}

// isAvoidable reports whether s has a damaged transaction that one of others may have intact.
func (d *knownDamage) isAvoidable(s *session, others []*session) bool {
	for tid := range d.Transactions().On {
		if d.has(s, tid) && slices.ContainsFunc(others, func(other *session) bool { return !d.has(other, tid) }) {
			return true
		}
	}
	return false
}

func (d *knownDamage) tids() []TID { return d.Transactions().TIDs() }

// ranges returns the first and last tid of each part of the log that may be damaged.
func (d *knownDamage) ranges() map[TID]TID {
	known := d.Transactions()
	if known.More {
		return map[TID]TID{0: d.m.view.Load().last}
	}
	ranges := make(map[TID]TID)
	for tid := range known.On {
		ranges[tid] = tid
	}
	return ranges
}

// warnLocked raises or clears the warning. The caller holds Mirror.mu.
func (d *knownDamage) warnLocked() {
	if message, hint := d.Describe(); message != "" {
		d.m.setWarningLocked(Warning{Kind: WarningDamage, Message: message, Hint: hint})
	} else {
		d.m.clearWarningLocked(WarningDamage, "")
	}
}

// dropDifferencesLocked is for an operator who has chosen between differing backends. It returns the differences
// in their logs. The caller holds Mirror.mu.
func (d *knownDamage) dropDifferencesLocked() []damage.Entry {
	dropped := d.Entries(damage.Record, damage.Contents)
	d.DropDifferences()
	d.saver.Changed()
	d.warnLocked()
	return slices.DeleteFunc(dropped, func(e damage.Entry) bool { return !e.InLog })
}

// forgetOffsets is for a log that may have been rewritten. A scrub finds the damage that it still has.
func (d *knownDamage) forgetOffsets(backend string) {
	if d.Sweep(backend, damage.Always, damage.Block) {
		d.m.scrubbing.scheduleEarly()
	}
}

// packed is for a backend whose pack has succeeded.
func (d *knownDamage) packed(backend string) {
	d.forgetOffsets(backend)
	d.recheckPlaces()
}

// start adds the stored list, and starts the goroutines that maintain it. After a forced start, as in a restore,
// the logs may be other ones.
func (d *knownDamage) start(ctx context.Context, forced bool) {
	m := d.m
	if book, ok := m.Notebook(); ok {
		if isLost := d.saver.Load(ctx, book, m.names()); isLost {
			m.scrubbing.scheduleEarly() // it makes the list again
		}
		m.run(func() { d.saver.Run(m.ctx, book) })
	}
	if forced {
		d.SweepAll(damage.Always, damage.Record, damage.Contents)
		for _, name := range m.names() {
			d.forgetOffsets(name)
		}
	}
	d.recheckPlaces()
	m.run(d.watch)
}

// wake schedules a recheck of the transactions.
func (d *knownDamage) wake() { signal(d.changed) }

// recheckPlaces schedules one of the other places too, as far as they are listed now. A blob that arrives damaged
// is listed before its transaction is committed, and would seem to be gone.
func (d *knownDamage) recheckPlaces() {
	d.moved.Store(uint64(d.Begin()))
	d.wake()
}

// watch rechecks the list after resyncs, packs and other changes of the membership record.
func (d *knownDamage) watch() {
	var compare <-chan time.Time // backups and other hosts become reachable only after the start
	for m := d.m; ; {
		select {
		case <-m.ctx.Done():
			return
		case <-compare:
			m.verifier.RecheckDifferences(m.ctx)
			continue
		case <-d.changed:
		}
		if len(d.tids()) > 0 && m.pipeline.lock(m.ctx) == nil {
			m.pipeline.unlock() // the change is complete
			d.recheck(m.ctx)
		}
		if before := damage.Epoch(d.moved.Swap(0)); before != 0 {
			m.verifier.RecheckFaults(m.ctx, before)
			compare = time.After(scrubDelay)
		}
	}
}

// recheck rereads the listed transactions.
func (d *knownDamage) recheck(ctx context.Context) {
	covered := d.m.view.Load().sessions
	for _, tid := range d.tids() {
		backends, complete, err := d.m.verifier.DamagedOn(ctx, tid)
		if err == nil && len(d.m.view.Load().sessions) > 0 {
			d.Reread(tid, backends, complete)
			continue
		}
		covered = nil
		for _, backend := range backends { // a backend that was not read stays listed
			d.AddTransaction(backend, tid)
		}
	}
	for _, s := range covered {
		s.awaitsRecheck.Store(false)
	}
}

// noteCorrupt reports the damaged transaction that err names, if any.
func (s *session) noteCorrupt(err error) {
	if corrupt, ok := errors.AsType[*CorruptError](err); ok && corrupt.TID != 0 {
		s.noteDamage(corrupt.TID, err)
	}
}

// noteDamage reports that transaction tid of s is damaged.
func (s *session) noteDamage(tid TID, err error) {
	_, known := s.m.damage.Transactions().On[tid]
	if s.m.damage.AddTransaction(s.b.cfg.Name, tid) == damage.Added && !known {
		s.m.cfg.Logger.Warn("backend has a damaged transaction",
			"backend", s.b.cfg.Name, "err", err, "hint", `run "zeoraid verify -repair"`)
		s.m.scrubbing.scheduleEarly()
	}
	if _, err := Can[storage.Mender](s.storage); err != nil && !known {
		s.m.damage.wake() // its mark outlasts an operator's acceptance
	}
}
