package mirrorfixture

import (
	"context"
	"errors"
	"sync/atomic"

	"github.com/zeoraid/raidstorage"
)

// TermStore is a membership store that successive leaders share, and that can have an outage.
type TermStore struct {
	*Register
	Number       uint64
	Out          func() bool
	Reservations *atomic.Int64 // if not nil, counts tid reservations
}

// Term returns the term of the leader.
func (r TermStore) Term() uint64 { return r.Number }

// Reserve hangs during an outage.
func (r TermStore) Reserve(ctx context.Context, floor, step raidstorage.Marks) (raidstorage.Marks, error) {
	if r.Reservations != nil && step.TID > 0 {
		r.Reservations.Add(1)
	}
	if r.Out() {
		<-ctx.Done()
		return raidstorage.Marks{}, errors.New("no answer")
	}
	return r.Register.Reserve(ctx, floor, step)
}
