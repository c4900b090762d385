package raidstorage

import (
	"context"
	"fmt"
	"slices"
)

// Disable takes a backend out of service until [Mirror.Recover] is called for it, even
// across restarts. The mirror makes no further calls to the backend and closes its storage.
// Disable waits for the close for at most [Timeouts.Open], or until ctx is done. Commits
// continue meanwhile.
//
// Disable returns an [*InvalidError] for an unknown name, and an [*UnavailableError] if
// fewer than WriteQuorum backends would stay in sync. If commits have stopped because this
// backend contradicts another, one remaining in-sync backend is enough.
func (m *Mirror) Disable(ctx context.Context, name, reason string) error {
	b := m.backendNamed(name)
	if b == nil {
		return &InvalidError{Op: "disable", Reason: fmt.Sprintf("unknown backend %q", name)}
	}
	if err := m.disable(ctx, b, reason); err != nil {
		return err
	}
	b.awaitClosed(ctx)
	return nil
}

func (m *Mirror) disable(ctx context.Context, b *backend, reason string) error {
	name := b.cfg.Name
	if err := m.pipeline.lock(ctx); err != nil {
		return err
	}
	defer m.pipeline.unlock()
	if b.hasLeft() {
		return &InvalidError{Op: "disable", Reason: fmt.Sprintf("backend %q was removed", name)}
	}
	stopped := m.doubts.stopped.Load()
	if m.doubts.unresolved != nil && stopped == nil {
		if err := m.doubts.resolve(ctx); err != nil {
			return err
		}
	}
	next := m.ledger.current().next(m.now(), fmt.Sprintf("%s disabled: %s", name, reason))
	next.InSync = withoutNames(next.InSync, name)
	if !slices.Contains(next.Disabled, name) {
		next.Disabled = append(next.Disabled, name)
	}
	// An operator who settles a contradiction chooses between copies.
	quorum, settles := m.tuned().WriteQuorum, false
	if stopped != nil {
		if _, settles = stopped.Answers[name]; settles {
			quorum = 1
		}
	}
	if slices.Contains(m.ledger.current().InSync, name) {
		if err := m.checkStaying(ctx, []*backend{b}, quorum); err != nil {
			return err
		}
	}
	if err := m.ledger.set(context.WithoutCancel(ctx), next); err != nil {
		return err
	}
	b.becomeDisabled(reason, settles)
	return nil
}

// awaitClosed waits until the supervisor of b, which was disabled, has closed its storage. One that
// hangs is disabled all the same, and the supervisor tells of it.
func (b *backend) awaitClosed(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, b.m.tuned().Timeouts.Open)
	defer cancel()
	released := b.snapshot().released
	if released == nil {
		return
	}
	select {
	case <-released:
	case <-b.ended:
	case <-ctx.Done():
	}
}
