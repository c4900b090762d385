package raidstorage

import (
	"slices"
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
	last := m.view.Load().last
	s := Status{
		Name:        m.cfg.Name,
		Condition:   m.conditionLocked(),
		LastTID:     last,
		WriteQuorum: m.tuned().WriteQuorum,
		Membership:  m.ledger.current().next(m.ledger.current().Time, m.ledger.current().Reason), // a copy that shares nothing
	}
	s.Membership.Epoch = m.ledger.current().Epoch
	s.Membership.Joining = m.ledger.current().Joining
	s.Warnings = append(s.Warnings, m.warnings...)
	s.Pack = packing
	s.CatchUp = catchUp
	s.Scrub = m.scrubStatusLocked()
	if m.doubts.stopped != nil {
		s.Reason = m.doubts.stopped.Error()
	} else if blocked := m.blockedLocked(); blocked != nil {
		s.Blocked = blocked.Error()
		s.Reason = "commits are blocked: " + s.Blocked
	}
	for _, b := range m.backends {
		bs := b.statusLocked(last)
		if bs.Reason != "" && m.doubts.stopped == nil && bs.Role == RoleFull {
			if s.Reason != "" {
				s.Reason += "; "
			}
			s.Reason += b.cfg.Name + ": " + bs.Reason
		}
		s.Backends = append(s.Backends, bs)
	}
	return s
}

func (b *backend) statusLocked(last TID) BackendStatus {
	s := BackendStatus{
		Name: b.cfg.Name, Place: b.cfg.Place,
		Role: b.role.Actual, Configured: b.role.Configured,
		State:   b.state,
		Reason:  b.reason,
		Since:   b.since,
		LastTID: b.lastTID,
		Latency: time.Duration(b.latency.Load()),
		Counters: Counters{
			Loads:      b.loads.Load(),
			LoadErrors: b.loadErrors.Load(),
			Commits:    b.commits.Load(),
			Faults:     b.faults.Load(),
			Repairs:    b.repairs.Load(),
		},
		History: slices.Clone(b.history),
	}
	next := b.m.successors.of(b.cfg.Name)
	if next != nil {
		s.Successor = next.reason
	}
	if b.state == StateInSync {
		s.LastTID = last
		if next != nil && next.fresh.recovery != nil {
			progress := *next.fresh.recovery
			s.Recovery = &progress // of the storage that is to take its place
		}
		return s
	}
	s.LagTransactions, s.LagBytes = -1, -1
	switch {
	case b.role.Actual == RoleAsync:
		s.LagTransactions, s.LagBytes = b.lagLocked(last)
	case b.droppedAt >= 0:
		s.LagTransactions = b.m.committed.Load() - b.droppedAt
	}
	if s.LastTID != 0 && last > s.LastTID {
		s.Lag = last.Time().Sub(s.LastTID.Time())
	}
	if b.recovery != nil {
		progress := *b.recovery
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

// blockedLocked returns Status.Blocked as an error, nil if there is no such reason.
func (m *Mirror) blockedLocked() error {
	inSync := 0
	for _, b := range m.full() {
		if b.state == StateInSync {
			inSync++
		}
	}
	switch {
	case inSync < m.tuned().WriteQuorum:
		return nil // which says enough
	case m.doubts.failing != nil:
		return m.doubts.failing
	}
	return m.tids.failing
}

func (m *Mirror) conditionLocked() Condition {
	var states []State
	for _, b := range m.full() {
		states = append(states, b.state)
	}
	return condition(states, m.tuned().WriteQuorum, m.doubts.stopped != nil || m.blockedLocked() != nil)
}
