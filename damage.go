package raidstorage

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/mirror/damage"
)

// Only a verification reads all data, so the mirror lists the damage that any operation has seen; see package damage.
// This file has that list saved, raises WarningDamage for it, and rereads its places when they may have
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
	moved   atomic.Bool   // a start, a pack or a resync may have replaced or removed the other listed places
	saver   *damage.Saver
}

func (d *knownDamage) init(m *Mirror) {
	d.m, d.changed = m, make(chan struct{}, 1)
	d.List = damage.NewList(func() {
		d.saver.Changed()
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

// dropDifferencesLocked is for an operator who has chosen between differing backends. The caller holds Mirror.mu.
func (d *knownDamage) dropDifferencesLocked() {
	d.DropDifferences()
	d.saver.Changed()
	d.warnLocked()
}

// forgetOffsets is for a log that may have been rewritten. A scrub finds the damage that it still has.
func (d *knownDamage) forgetOffsets(backend string) {
	if d.Sweep(backend, damage.Always, damage.Block) {
		d.m.scrubbing.hurry()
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
			m.scrubbing.hurry() // it makes the list again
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

// recheckPlaces schedules one of the other places too.
func (d *knownDamage) recheckPlaces() {
	d.moved.Store(true)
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
		if d.moved.Swap(false) {
			m.verifier.RecheckFaults(m.ctx)
			compare = time.After(scrubDelay)
		}
	}
}

// recheck rereads the listed transactions.
func (d *knownDamage) recheck(ctx context.Context) {
	for _, tid := range d.tids() {
		backends, complete, err := d.m.verifier.DamagedOn(ctx, tid)
		if err == nil && len(d.m.view.Load().sessions) > 0 {
			d.Reread(tid, backends, complete)
			continue
		}
		for _, backend := range backends { // a backend that was not read stays listed
			d.AddTransaction(backend, tid)
		}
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
		s.m.cfg.Logger.Warn("backend has a damaged transaction", "backend", s.b.cfg.Name, "err", err, "hint", `run "zeoraid verify -repair"`)
		s.m.scrubbing.hurry()
	}
	if _, err := Can[Mender](s.storage); err != nil && !known {
		s.m.damage.wake() // its mark outlasts an operator's acceptance
	}
}
