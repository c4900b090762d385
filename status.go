package raidstorage

import (
	"slices"
	"time"
)

// Status is what an operator wants to know of a mirror, at one moment.
type Status struct {
	Name        string          `json:"name"`
	Condition   Condition       `json:"condition"`
	Reason      string          `json:"reason,omitempty"`  // why not optimal
	Blocked     string          `json:"blocked,omitempty"` // why no commit succeeds though enough backends are in sync, until that is over
	LastTID     TID             `json:"last_tid"`          // the last acknowledged transaction
	WriteQuorum int             `json:"write_quorum"`
	Membership  Membership      `json:"membership"`
	Backends    []BackendStatus `json:"backends"`       // in configured order
	Pack        *PackProgress   `json:"pack,omitempty"` // nil: none is going on
	CatchUp     CatchUpStatus   `json:"catch_up"`
	Scrub       *ScrubStatus    `json:"scrub,omitempty"` // nil: it is off, and none has begun
	// Warnings are the active warnings, oldest first. A mirror with warnings needs
	// attention even if its Condition is Optimal.
	Warnings []Warning `json:"warnings,omitempty"`
}

// BackendStatus is the part of a Status about one backend.
type BackendStatus struct {
	Name  string `json:"name"`
	Place string `json:"place,omitempty"` // Backend.Place
	// Role is what it is, Configured what it was configured as.
	Role       Role      `json:"role"`
	Configured Role      `json:"configured_role"`
	State      State     `json:"state"`
	Reason     string    `json:"reason,omitempty"` // why it is not in sync, or may be lost
	Since      time.Time `json:"since"`
	LastTID    TID       `json:"last_tid"` // the last transaction that it is known to hold
	// LagTransactions counts the transactions that it lacks, and LagBytes about how many bytes
	// those are; -1 where that is not known. While a recovery copies it is what is left to copy;
	// before that, the commits since it dropped out, in this process. Lag is the time between its last transaction
	// and the mirror's.
	LagTransactions int64             `json:"lag_transactions"`
	LagBytes        int64             `json:"lag_bytes"`
	Lag             time.Duration     `json:"lag_ns"`
	Counters        Counters          `json:"counters"`
	Latency         time.Duration     `json:"latency_ns"` // of recent reads, smoothed; 0 when not known
	Recovery        *RecoveryProgress `json:"recovery,omitempty"`
	// Successor says why the new storage of a backend that was replaced has not taken its place
	// yet. The present one is needed until this is empty.
	Successor string  `json:"successor,omitempty"`
	History   []Event `json:"history"` // its latest state changes, repairs and lacks of room, oldest first
}

// MayBeLost tells whether something is wrong with a backend that is kept in sync all the same, as there is no
// better copy: Reason says what. Its file may have been removed, which lives as long as it is open.
func (b BackendStatus) MayBeLost() bool { return b.State == StateInSync && b.Reason != "" }

// Counters count what a backend did since the mirror was opened.
type Counters struct {
	Loads      int64 `json:"loads"`
	LoadErrors int64 `json:"load_errors"`
	Commits    int64 `json:"commits"`
	Faults     int64 `json:"faults"`
	Repairs    int64 `json:"repairs"` // of records and blobs, by verifications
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
