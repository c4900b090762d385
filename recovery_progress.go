package raidstorage

import (
	"fmt"
	"time"
)

// RecoveryPhase is a phase of a resync.
type RecoveryPhase string

// The phases of a resync, in order.
const (
	PhaseCompare RecoveryPhase = "compare"
	PhaseCopy    RecoveryPhase = "copy"
	PhaseAlign   RecoveryPhase = "align"
	PhaseJoin    RecoveryPhase = "join"
)

// RecoveryProgress describes the progress of a resync.
type RecoveryProgress struct {
	Backend string        `json:"backend"`
	Phase   RecoveryPhase `json:"phase"`
	Started time.Time     `json:"started"`
	TID     TID           `json:"tid"`    // the last transaction copied
	Target  TID           `json:"target"` // the last transaction to copy, as currently known
	// Transactions and Bytes count the work done. TransactionsToDo and BytesToDo count the
	// remaining work, and are -1 until it is known.
	Transactions     int64 `json:"transactions"`
	Bytes            int64 `json:"bytes"`
	TransactionsToDo int64 `json:"transactions_to_do"`
	BytesToDo        int64 `json:"bytes_to_do"`
	// Rate is the copy rate in bytes per second, and Left is the estimated remaining time.
	// They are 0 while unknown.
	Rate float64       `json:"rate"`
	Left time.Duration `json:"left_ns"`
}

// String describes the progress in one line.
func (p *RecoveryProgress) String() string {
	s := fmt.Sprintf("%s: %d transactions, %d bytes copied up to %v", p.Phase, p.Transactions, p.Bytes, p.TID)
	if p.TransactionsToDo >= 0 {
		s += fmt.Sprintf(", %d remaining", p.TransactionsToDo)
	}
	if p.Left > 0 {
		s += fmt.Sprintf(", %v left", p.Left.Round(time.Second))
	}
	return s
}

// progressEvery is the shortest time between two progress events of a recovery.
const progressEvery = 100 * time.Millisecond

// progress updates what Status shows and tells watchers now and then.
func (r *recovery) progress(always bool, update func(*RecoveryProgress)) {
	now := r.m.now()
	r.b.updateProgress(now, func(p *RecoveryProgress) bool {
		update(p)
		if seconds := now.Sub(p.Started).Seconds(); seconds > 0 {
			p.Rate = float64(p.Bytes) / seconds
			if p.Transactions > 0 && p.TransactionsToDo > 0 {
				p.Left = time.Duration(seconds / float64(p.Transactions) * float64(p.TransactionsToDo) * float64(time.Second))
			}
		}
		if !always && now.Sub(r.told) < progressEvery {
			return false
		}
		r.told = now
		return true
	})
}
