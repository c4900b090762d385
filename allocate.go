package raidstorage

import (
	"context"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/pausetimer"
	"github.com/zeoraid/raidstorage/internal/mirror/allocate"
)

// Package allocate chooses tids and oids. This file connects it to the membership store.

// Termed is a fenced membership store: a [Register] that is valid for one leadership term of
// a mirror with several servers.
type Termed interface {
	// Term returns the number of the term. Later terms have higher numbers.
	Term() uint64
}

func termOf(r Register) (t Termed, ok bool) {
	t, ok = r.(Termed)
	return t, ok
}

// OIDGap is how many oids a [Mirror] skips at each start, above the highest one stored. Clients
// prefetch oids and keep them across a reconnection, and the server that had the database
// before, such as runzeo, has left no record of those that it handed out.
const OIDGap = 1 << 18

// NewOIDs implements [Storage]. It never allocates an oid twice, regardless of which
// backends join or leave.
func (m *Mirror) NewOIDs(ctx context.Context, n int) ([]OID, error) {
	if n < 1 {
		return nil, &InvalidError{Op: "new oids", Reason: "count must be at least 1"}
	}
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	v := m.view.Load()
	if v.closed {
		return nil, ErrClosed
	}
	if len(v.sessions) == 0 {
		return nil, &UnavailableError{Need: 1}
	}
	return m.oids.Take(ctx, n)
}

// initAllocation creates the sources of ids, once the membership store is known.
func (m *Mirror) initAllocation() {
	cfg := allocate.Config{
		Reserve: func(ctx context.Context, floor, step allocate.Marks) (allocate.Marks, error) {
			from, err := m.reserve(ctx, Marks(floor), Marks(step))
			return allocate.Marks(from), err
		},
		IsFenced: errtype.Is[*DeposedError],
		Headroom: maxPrepared * voteAttempts,
		Clock:    m.cfg.Clock,
		Logger:   m.cfg.Logger,
		Retry:    m.newBackoff(),
		Start:    m.run,
		Context:  m.ctx,
	}
	_, cfg.Exclusive = m.ledger.register.(*FileRegister)
	if term, ok := termOf(m.ledger.register); ok {
		cfg.Term = term.Term
	}
	m.tids, m.oids = allocate.NewTIDs(cfg), allocate.NewOIDs(cfg)
}

func (m *Mirror) reserve(ctx context.Context, floor, step Marks) (Marks, error) {
	ctx, cancel := pausetimer.WithTimeout(ctx, m.tunables().Timeouts.Register)
	defer cancel()
	return m.ledger.register.Reserve(ctx, floor, step)
}
