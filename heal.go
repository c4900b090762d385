package raidstorage

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/mirror/heal"
	"github.com/zeoraid/raidstorage/internal/mirror/verify"
)

// This file draws the consequences of the faults that checked reads report. Each is counted, and a new one brings the
// scrub forward. Damage that is left raises WarningDamage. A backend that cannot repair itself is copied again
// (recovery_rebuild.go), and one whose disk keeps producing errors is retired: it waits for an operator.
//
// The number of faults does not distinguish such a disk from one accident, which can hit thousands of blobs that are found
// over days. Incidents do. A new one begins when a place fails again after its repair, or after a complete scrub.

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

	mu       sync.Mutex // guards archives and backendChecks; taken before Mirror.mu
	archives []heal.Source
}

// backendChecks is the state of the checked reads of a backend. It outlasts a reopening.
type backendChecks struct {
	errors       atomic.Int64
	waiting      atomic.Int32 // calls of awaitPeers
	unrepairable atomic.Bool
	wornOut      atomic.Bool
	damaged      atomic.Bool // left is not empty
	compared     atomic.Bool // a scrub has tried to adopt the data that has no sums

	left        []heal.Fault        // the first maxKnownDamage faults that were not repaired
	repaired    map[faultPlace]bool // during the current incident
	incidents   []time.Time         // the latest maxIncidents
	events      int
	eventsSince time.Time
}

type faultPlace struct {
	path   string
	offset int64
}

// overlap reports whether two faults of a backend concern the same data.
func overlap(a, b heal.Fault) bool {
	return a.Path == b.Path && (a.Blob || a.Offset < b.Offset+b.Length && b.Offset < a.Offset+a.Length)
}

// Report implements heal.Peers.
func (b *backend) Report(f heal.Fault) {
	m, c := b.m, &b.checks
	m.verifier.NoteFault(b.cfg.Name, f)
	m.healing.mu.Lock()
	defer m.healing.mu.Unlock()
	same := func(other heal.Fault) bool { return overlap(f, other) }
	i := slices.IndexFunc(c.left, same)
	if i < 0 { // lasting damage counts once
		c.errors.Add(1)
	}
	switch {
	case f.Outcome == heal.Repaired:
		if c.left = slices.DeleteFunc(c.left, same); len(c.left) == 0 {
			c.unrepairable.Store(false)
		}
		b.noteRepairLocked(f)
	case i >= 0: // each read of lasting damage would otherwise ask for another scrub
		c.left[i] = f
	case len(c.left) < maxKnownDamage:
		c.left = append(c.left, f)
		m.scrubbing.hurry()
	}
	if f.Outcome == heal.Unrepairable {
		c.unrepairable.Store(true)
	}
	m.publishFaultsLocked()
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
		m.emit(Event{Kind: EventRepair, Backend: b.cfg.Name, Reason: fmt.Sprintf("backend %s: %s", b.cfg.Name, verify.DescribeFault(f))})
	}
	m.damage.wake()
	m.scrubbing.hurry()
}

func (c *backendChecks) addIncidentsLocked(n int) {
	c.incidents = append(c.incidents, slices.Repeat([]time.Time{time.Now()}, n)...)
	c.incidents = c.incidents[max(0, len(c.incidents)-maxIncidents):]
	c.wornOut.Store(len(c.incidents) == maxIncidents && time.Since(c.incidents[0]) < incidentWindow)
}

// publishFaultsLocked updates what depends on the faults that are left.
func (m *Mirror) publishFaultsLocked() {
	var w *Warning
	for _, s := range m.snapshots() {
		c := &s.backend.checks
		if c.damaged.Store(len(c.left) > 0); w == nil && len(c.left) > 0 {
			w = &Warning{Kind: WarningDamage, Message: fmt.Sprintf("backend %s: %s", s.name, verify.DescribeFault(c.left[0])), Hint: faultHint(c.left[0])}
		}
	}
	m.damage.unhealed.Store(w)
	m.refreshDamageWarning()
}

func faultHint(f heal.Fault) string {
	switch {
	case f.Undecided:
		return "to keep the new contents, give them to every backend and run zeoraid verify -accept-damage -blobs; " +
			"to get the previous ones back, move the changed files away and run zeoraid verify -repair -blobs"
	case f.Obstacle != "":
		return "remove that obstacle, then run zeoraid verify -blobs"
	case f.Blob && f.Outcome == heal.Lost:
		return "replace the file with an intact copy and run zeoraid verify -blobs, or check its contents and run zeoraid verify -accept-damage -blobs"
	}
	return "recover the backends that are not in sync, and make sure that the backups can be read; then run zeoraid verify -blobs -repair"
}

// editChecks calls edit with the state of b.
func (b *backend) editChecks(edit func(*backendChecks)) {
	b.m.healing.mu.Lock()
	defer b.m.healing.mu.Unlock()
	edit(&b.checks)
	b.m.publishFaultsLocked()
}

// forgetFaults is for a backend that was removed, or whose data is about to be copied again.
func (c *backendChecks) forgetFaults() {
	c.left, c.repaired = nil, nil
	c.unrepairable.Store(false)
}

// pardon is for a backend that an operator recovers, perhaps on a new disk.
func (c *backendChecks) pardon() {
	c.incidents = nil
	c.wornOut.Store(false)
}

// settleFaults forgets the faults that a complete verification has not met again.
func (m *Mirror) settleFaults(ctx context.Context, opts verify.Options, r VerifyReport) {
	for _, s := range m.view.Load().sessions {
		name := s.Name()
		if !slices.Contains(r.Backends, name) {
			continue
		}
		s.refreshCoverage(ctx)
		if opts.Unattended && len(r.Backends) > 1 && !slices.Contains(opts.Missed, name) {
			s.b.checks.compared.Store(true)
		}
		if r.Unread[name] != "" || slices.ContainsFunc(r.Listed, func(f Finding) bool { return f.Backend == name && !f.Repaired && !f.Lost }) {
			continue
		}
		s.b.editChecks(func(c *backendChecks) {
			if c.left = slices.DeleteFunc(c.left, func(f heal.Fault) bool { return opts.Blobs || !f.Blob }); len(c.left) == 0 {
				c.unrepairable.Store(false)
			}
			if opts.Unattended {
				c.repaired = nil
			}
		})
	}
}

// hasFaultsLeft reports whether a read has met damage on s that is still there.
func (s *session) hasFaultsLeft() bool { return s.b.checks.damaged.Load() }

// dispensable reports whether another serving backend has no known damage for which it may need b.
func (b *backend) dispensable() bool {
	sessions := b.m.view.Load().sessions
	return slices.ContainsFunc(sessions, func(s *session) bool {
		return s.b != b && !s.hasFaultsLeft() && !b.m.damage.isAvoidable(s, sessions)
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
		case <-time.After(healthCheckInterval):
		case <-s.replica.Quit():
			return
		case <-s.m.ctx.Done():
			return
		}
	}
}

// reasonToLeave returns why s should be taken out of service now, or nil.
func (s *session) reasonToLeave() error {
	switch c := &s.b.checks; {
	case !s.m.healing.started.Load():
	case s.b.retired():
		return errWornOut
	case c.unrepairable.Load() && s.b.dispensable() && s.replica.Supports(reflect.TypeFor[Truncater]()):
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
