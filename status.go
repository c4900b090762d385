package raidstorage

import (
	"cmp"
	"slices"
	"sync/atomic"
	"time"
)

// Status is a snapshot of a mirror's state, for operators and monitoring.
type Status struct {
	Name        string          `json:"name"`
	Condition   Condition       `json:"condition"`
	Reason      string          `json:"reason,omitempty"`  // why the mirror is not optimal
	Blocked     string          `json:"blocked,omitempty"` // why commits currently fail although enough backends are in sync
	LastTID     TID             `json:"last_tid"`          // the last acknowledged transaction
	WriteQuorum int             `json:"write_quorum"`
	Membership  Membership      `json:"membership"`
	Backends    []BackendStatus `json:"backends"`       // in configured order
	Pack        *PackProgress   `json:"pack,omitempty"` // nil if no pack is running
	CatchUp     CatchUpStatus   `json:"catch_up"`
	Scrub       *ScrubStatus    `json:"scrub,omitempty"` // nil if the scrub is disabled and no run has started
	// Warnings are the active warnings, oldest first. A mirror with warnings needs
	// attention even if its Condition is Optimal.
	Warnings []Warning `json:"warnings,omitempty"`
}

// BackendStatus is the part of a [Status] that describes one backend.
type BackendStatus struct {
	Name  string `json:"name"`
	Place string `json:"place,omitempty"` // Backend.Place
	// Role is the backend's actual role, and Configured is its configured role.
	Role       Role      `json:"role"`
	Configured Role      `json:"configured_role"`
	State      State     `json:"state"`
	Reason     string    `json:"reason,omitempty"` // why the backend is not in sync, or may be lost
	Since      time.Time `json:"since"`
	LastTID    TID       `json:"last_tid"` // the last transaction that it is known to hold
	// LagTransactions is the number of transactions that the backend lacks, and LagBytes is
	// their approximate size. Each is -1 if unknown. While a resync is copying, they count
	// what is left to copy. Before that, they count this process's commits since the backend
	// left the in-sync set. Lag is the time between the backend's last transaction and the
	// mirror's.
	LagTransactions int64             `json:"lag_transactions"`
	LagBytes        int64             `json:"lag_bytes"`
	Lag             time.Duration     `json:"lag_ns"`
	Counters        Counters          `json:"counters"`
	Latency         time.Duration     `json:"latency_ns"` // smoothed latency of recent reads; 0 if unknown
	Recovery        *RecoveryProgress `json:"recovery,omitempty"`
	// Successor explains why the new storage of a replaced backend has not yet taken over.
	// The old storage is needed until Successor is empty.
	Successor string  `json:"successor,omitempty"`
	History   []Event `json:"history"` // recent state changes, repairs and disk space events, oldest first
}

// MayBeLost reports whether the backend has a fault but is kept in sync because there is no
// better replica. Reason describes the fault. For example, its file may have been deleted,
// and then exists only as long as it stays open.
func (b BackendStatus) MayBeLost() bool { return b.State == StateInSync && b.Reason != "" }

// Counters holds a backend's operation counts since the mirror was opened.
type Counters struct {
	Loads      int64 `json:"loads"`
	LoadErrors int64 `json:"load_errors"`
	Commits    int64 `json:"commits"`
	Faults     int64 `json:"faults"`
	Repairs    int64 `json:"repairs"` // records and blobs repaired by verifications
}

// Status returns the state of the mirror and its backends.
func (m *Mirror) Status() Status {
	packing, catchUp := m.exclusion.packing(), m.throttle.status()
	m.mu.Lock()
	defer m.mu.Unlock()
	condition, stopped, blocked := m.conditionLocked()
	s := Status{
		Name:        m.cfg.Name,
		Condition:   condition,
		LastTID:     m.view.Load().last,
		WriteQuorum: m.tuned().WriteQuorum,
		Membership:  m.ledger.current().next(m.ledger.current().Time, m.ledger.current().Reason), // a copy that shares nothing
	}
	s.Membership.Epoch = m.ledger.current().Epoch
	s.Membership.Joining = m.ledger.current().Joining
	s.Warnings = append(s.Warnings, m.warnings...)
	s.Pack = packing
	s.CatchUp = catchUp
	s.Scrub = m.scrubStatus()
	if stopped != nil {
		s.Reason = stopped.Error()
	} else if blocked != nil {
		s.Blocked = blocked.Error()
		s.Reason = "commits are blocked: " + s.Blocked
	}
	for _, b := range m.backends {
		bs := b.statusLocked()
		if bs.Reason != "" && stopped == nil && bs.Role == RoleFull {
			if s.Reason != "" {
				s.Reason += "; "
			}
			s.Reason += b.cfg.Name + ": " + bs.Reason
		}
		s.Backends = append(s.Backends, bs)
	}
	return s
}

func (b *backend) statusLocked() BackendStatus {
	snap := b.snapshotLocked()
	last := snap.view.last
	s := BackendStatus{
		Name: b.cfg.Name, Place: b.cfg.Place,
		Role: snap.role.Actual, Configured: snap.role.Configured,
		State:   snap.state,
		Reason:  snap.reason,
		Since:   snap.since,
		LastTID: snap.lastTID,
		Latency: time.Duration(b.latency.Load()),
		Counters: Counters{
			Loads:      b.loads.Load(),
			LoadErrors: b.loadErrors.Load(),
			Commits:    b.commits.Load(),
			Faults:     b.faults.Load(),
			Repairs:    b.repairs.Load(),
		},
		History:   slices.Clone(snap.history),
		Successor: snap.successorReason,
	}
	if snap.state == StateInSync {
		s.LastTID = last
		if snap.successor != nil {
			if p := snap.successor.fresh.snapshotLocked().recovery; p != nil {
				s.Recovery = new(*p) // of the storage that is to replace it
			}
		}
		return s
	}
	s.LagTransactions, s.LagBytes = -1, -1
	switch {
	case snap.role.Actual == RoleAsync:
		s.LagTransactions, s.LagBytes = snap.backlog()
	case snap.droppedAt >= 0:
		s.LagTransactions = b.m.committed.Load() - snap.droppedAt
	}
	if s.LastTID != 0 && last > s.LastTID {
		s.Lag = last.Time().Sub(s.LastTID.Time())
	}
	if snap.recovery != nil {
		progress := *snap.recovery
		s.Recovery = &progress
		s.LagTransactions, s.LagBytes = leftToCopy(&progress, last)
	}
	return s
}

// leftToCopy tells what a recovery still has to copy: its storage may have been emptied since it
// dropped out. -1 while it is not known. What was committed since the recovery has counted is
// counted in its next round; until then it is one transaction.
func leftToCopy(p *RecoveryProgress, last TID) (transactions, bytes int64) {
	if p.TransactionsToDo < 0 {
		return -1, -1
	}
	if last > p.Target {
		return p.TransactionsToDo + 1, p.BytesToDo
	}
	return p.TransactionsToDo, p.BytesToDo
}

// conditionLocked returns the mirror's condition, and the reasons other than a missing quorum for
// which commits fail: they may be stopped until an operator decides, or blocked for now.
func (m *Mirror) conditionLocked() (c Condition, stopped *ContradictionError, blocked error) {
	states, quorum := m.fullStatesLocked(), m.tuned().WriteQuorum
	if condition(states, quorum, false) != Failed { // the quorum is in sync
		blocked = cmp.Or(m.doubts.failing.load(), m.tids.failing.load())
	}
	stopped = m.doubts.stopped.Load()
	return condition(states, quorum, stopped != nil || blocked != nil), stopped, blocked
}

// atomicError is an error that may be read and replaced concurrently. Its zero value holds nil.
type atomicError struct{ p atomic.Pointer[error] }

func (a *atomicError) load() error { return derefError(a.p.Load()) }

// swap stores err and returns the previous error.
func (a *atomicError) swap(err error) error { return derefError(a.p.Swap(&err)) }

func derefError(p *error) error {
	if p == nil {
		return nil
	}
	return *p
}
