package cluster

// A leader changes its set of mirrors between two of its own terms. The other hosts then follow its digest (rule H29).

import (
	"cmp"
	"context"
	"errors"
	"fmt"
)

// Repeat calls decided, and ends the term with a handover to this host. It does neither if the term is ending, or if
// the election service could not elect this host again.
func (t *Tenure) Repeat(ctx context.Context, decided func()) error {
	if err := t.probeElection(ctx); err != nil {
		return fmt.Errorf("no new term could begin now: %w", cmp.Or(context.Cause(t.ctx), err))
	}
	if err := context.Cause(t.ctx); err != nil {
		return fmt.Errorf("the term is ending: %w", err)
	}
	decided()
	t.end(&switchoverError{next: t.r.cfg.Host().Name, requested: true})
	return nil
}

// isRepeatingLocked reports whether Repeat has ended the term. The caller holds t.describing.
func (t *Tenure) isRepeatingLocked() bool {
	to, ok := errors.AsType[*switchoverError](context.Cause(t.ctx))
	return ok && to.next == t.me.Name
}

// LastLeader returns the leader or, while there is none, that of the last term, as of the latest poll.
func (r *Runner) LastLeader() Leader {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.status.Leader.Name != "" {
		return r.status.Leader
	}
	return r.previous
}
