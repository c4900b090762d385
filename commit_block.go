package raidstorage

import "context"

// A server can delay and forbid the commits of its mirror; see health.Blocker.

// Hold implements health.Blocker.
func (h healthMonitor) Hold(until <-chan struct{}) { h.m.inDoubt.held.Store(&until) }

// IsBlocked implements health.Blocker.
func (h healthMonitor) IsBlocked() bool { return h.m.inDoubt.blocked.load() != nil }

// awaitRelease waits while the server holds commits back. It precedes all locks. An empty vote does not wait, because
// it may be a barrier during a takeover.
func (t *mirrorTxn) awaitRelease(ctx context.Context) error {
	held := &t.m.inDoubt.held
	until := held.Load()
	if until == nil || len(t.log.ops) == 0 {
		return nil
	}
	select {
	case <-*until:
		held.CompareAndSwap(until, nil)
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-t.m.ctx.Done():
		return ErrClosed
	}
}
