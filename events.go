package raidstorage

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/zeoraid/raidstorage/internal/replica/health"
)

// EventKind is the type of an [Event].
type EventKind string

const (
	// EventState reports a change of a backend's state.
	EventState EventKind = "state"
	// EventMembership reports a change of the membership record.
	EventMembership EventKind = "membership"
	// EventRecovery reports the progress of a resync.
	EventRecovery EventKind = "recovery"
	// EventPack reports the progress of a pack.
	EventPack EventKind = "pack"
	// EventChange reports a configuration change by [Mirror.Change]. Reason describes the
	// difference.
	EventChange EventKind = "change"
	// EventCatchUp reports that the throttling of commits for a resync has started or
	// stopped.
	EventCatchUp EventKind = "catch_up"
	// EventScrub reports the completion of a background verification.
	EventScrub EventKind = "scrub"
	// EventRepair reports that a read, a verification or a resync repaired data on a backend. Reason describes
	// the repair. Reads cause at most ten such events per backend and minute.
	EventRepair EventKind = "repair"
	// EventRoom reports that a backend is low on disk space, or has enough again. Reason
	// gives the amount.
	EventRoom EventKind = "room"
	// EventWarning reports that a [Warning] was raised or cleared.
	EventWarning EventKind = "warning"
)

// Event describes a change in a mirror. The log, [Mirror.Watch] and the histories in
// [Status] are all derived from events.
type Event struct {
	Kind      EventKind         `json:"kind"`
	Time      time.Time         `json:"time"`
	Condition Condition         `json:"condition"` // the mirror's condition after the event
	Backend   string            `json:"backend,omitempty"`
	From      State             `json:"from"`
	To        State             `json:"to"`
	Reason    string            `json:"reason,omitempty"`
	Epoch     uint64            `json:"epoch,omitempty"`
	InSync    []string          `json:"in_sync,omitempty"`
	Recovery  *RecoveryProgress `json:"recovery,omitempty"`
	Pack      *PackProgress     `json:"pack,omitempty"`
	CatchUp   *CatchUpStatus    `json:"catch_up,omitempty"`
	Scrub     *VerifyReport     `json:"scrub,omitempty"`
	LowRoom   bool              `json:"low_room,omitempty"` // for EventRoom: disk space is low
	Warning   *Warning          `json:"warning,omitempty"`
	Cleared   bool              `json:"cleared,omitempty"` // Warning is no longer active
	// Initial reports that From is StateFailed only because every backend begins in that state. Nothing has failed.
	Initial bool `json:"initial,omitempty"`
	// Missed is the number of preceding events that were dropped because the watcher was too
	// slow.
	Missed int `json:"missed,omitempty"`
}

// String describes the event in one line.
func (e Event) String() string {
	switch e.Kind {
	case EventMembership:
		return fmt.Sprintf("membership epoch %d: in sync %v (%s)", e.Epoch, e.InSync, e.Reason)
	case EventRecovery:
		return fmt.Sprintf("backend %s: %v", e.Backend, e.Recovery)
	case EventPack:
		return e.Pack.String()
	case EventChange:
		return "configuration changed: " + e.Reason
	case EventCatchUp:
		return e.CatchUp.String()
	case EventRepair:
		return e.Reason
	case EventRoom:
		return fmt.Sprintf("backend %s: %s", e.Backend, e.Reason)
	case EventWarning:
		if e.Cleared {
			return "warning cleared: " + e.Warning.String()
		}
		return "warning: " + e.Warning.String()
	case EventScrub:
		return fmt.Sprintf("backends %v were compared: %d findings", e.Scrub.Backends, e.Scrub.Findings)
	}
	if e.Initial {
		return fmt.Sprintf("backend %s: starting -> %v (%s)", e.Backend, e.To, e.Reason)
	}
	return fmt.Sprintf("backend %s: %v -> %v (%s)", e.Backend, e.From, e.To, e.Reason)
}

// log logs the event. Problems, such as a backend leaving the in-sync set, are warnings. Progress
// is not logged.
func (e Event) log(l *slog.Logger) {
	switch e.Kind {
	case EventMembership:
		l.Info("membership changed", "epoch", e.Epoch, "in_sync", e.InSync, "reason", e.Reason)
	case EventChange:
		l.Info("configuration changed", "difference", e.Reason, "mirror", e.Condition.String())
	case EventCatchUp:
		l.Info("catching up", "backend", e.Backend, "reason", e.CatchUp.String())
	case EventRepair:
		l.Warn("backend repaired", "backend", e.Backend, "reason", e.Reason)
	case EventRoom:
		if e.LowRoom {
			l.Warn("backend is low on disk space", "backend", e.Backend, "reason", e.Reason)
		} else {
			l.Info("backend has enough disk space again", "backend", e.Backend, "reason", e.Reason)
		}
	case EventWarning:
		e.Warning.log(l, e.Cleared)
	case EventScrub:
		logScrub(l, e.Scrub)
	case EventState:
		if e.Initial { // the mirror's condition would count the backends that are still starting as failed
			l.Info("backend changed state", "backend", e.Backend, "from", "starting", "state", e.To.String(), "reason", e.Reason)
			return
		}
		level := slog.LevelInfo
		if e.From == StateInSync {
			level = slog.LevelWarn
		}
		l.Log(context.Background(), level, "backend changed state", "backend", e.Backend,
			"from", e.From.String(), "state", e.To.String(), "reason", e.Reason, "mirror", e.Condition.String())
	}
}

func (m *Mirror) initEvents() {
	m.events.Log, m.events.Start = func(e Event) { e.log(m.cfg.Logger) }, m.run
	m.events.WithMissed = func(e Event, n int) Event {
		e.Missed = n
		return e
	}
}

// Watch returns a channel that receives all subsequent events. The channel is closed when
// ctx is done or the mirror is closed. A watcher that falls more than a few hundred events
// behind loses events; [Event.Missed] reports how many.
func (m *Mirror) Watch(ctx context.Context) <-chan Event { return m.events.Watch(ctx) }

// emit publishes e. If e names a backend of the mirror, it gets that backend's state.
func (m *Mirror) emit(e Event) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if b := m.backendNamedLocked(e.Backend); b != nil {
		b.emitLocked(e)
	} else {
		m.emitLocked(e)
	}
}

// emitLocked adds the mirror's condition and, if it is unset, the time to e. It sends the result
// to the watchers, queues it for the log and returns it. Mirror.mu orders events like the changes
// that they report. A separate goroutine logs them, so that a logger cannot cause a deadlock.
func (m *Mirror) emitLocked(e Event) Event {
	if e.Time.IsZero() {
		e.Time = m.now()
	}
	e.Condition, _, _ = m.conditionLocked()
	isProgress := e.Kind == EventRecovery || e.Kind == EventPack // it is for watchers only
	m.events.Send(e, !isProgress)
	return e
}

// Subscribe implements [Notifier]. It calls notify for each transaction that becomes visible
// without a successful [Txn.Finish] on this mirror: transactions whose outcome was unknown,
// and transactions of other clients of the backends.
func (m *Mirror) Subscribe(notify func(Invalidation)) (cancel func()) {
	return m.subscribers.Add(nil, notify)
}

func (h healthMonitor) Subscribe(notify func(Invalidation)) (cancel func()) {
	return h.m.Subscribe(notify)
}

func (h healthMonitor) SubscribeDirect(committer any, notify func(Invalidation)) (cancel func()) {
	return h.m.subscribers.Add(committer, notify)
}

func (h healthMonitor) SubscribePacks(notify func(objects, bytes int64)) (cancel func()) {
	return h.m.onPack.Add(nil, func(s packedSize) { notify(s.objects, s.bytes) })
}

type packedSize struct{ objects, bytes int64 }

// notifyPacked reports the new size to the servers of the mirror.
func (m *Mirror) notifyPacked(ctx context.Context) {
	for _, s := range m.onPack.All() {
		if objects, bytes, err := m.Size(ctx); err == nil {
			s.Call(packedSize{objects, bytes})
		}
	}
}

// notify calls the subscribers of Subscribe. The caller holds the commit slot or is the oldest
// transaction in flight, which keeps the calls in tid order.
func (m *Mirror) notify(inv Invalidation) {
	for _, s := range m.subscribers.All() {
		if s.Committer == nil {
			s.Call(inv)
		}
	}
}

// notifyDirect is like notify, for a transaction whose Finish with ctx is about to succeed. It calls
// the servers of the mirror, except the one that made the commit (rule R3).
func (m *Mirror) notifyDirect(ctx context.Context, t *mirrorTxn) {
	for _, s := range m.subscribers.All() {
		if s.Committer != nil && s.Committer != health.CommitterOf(ctx) {
			s.Call(t.invalidation())
		}
	}
}

// WaitFor waits until the mirror is in the given condition, however briefly. It returns
// [ErrClosed] if the mirror is closed. If ctx is done first, the error wraps the context's error
// and describes the condition that the mirror is in instead.
//
// The condition reflects only the faults that the mirror has noticed. A backend that has just
// become unreachable counts as in sync until a call or a health check fails.
func (m *Mirror) WaitFor(ctx context.Context, want Condition) error {
	s, err := m.waitUntil(ctx,
		func(s Status) bool { return s.Condition == want },
		func(e Event) bool { return e.Condition == want })
	if err != nil {
		return fmt.Errorf("the mirror is %s, not %v: %w", withReason(s.Condition, s.Reason), want, err)
	}
	return nil
}

// WaitForBackend is like [Mirror.WaitFor], but waits until the named backend is in the given
// state. It returns an [*InvalidError] if the mirror has no such backend.
func (m *Mirror) WaitForBackend(ctx context.Context, name string, want State) error {
	var found *BackendStatus
	_, err := m.waitUntil(ctx,
		func(s Status) bool {
			found = nil
			for _, b := range s.Backends {
				if b.Name == name {
					found = &b
				}
			}
			return found == nil || found.State == want
		},
		func(e Event) bool { return e.Backend == name && e.To == want })
	switch {
	case found == nil:
		return &InvalidError{Op: "wait", Reason: fmt.Sprintf("unknown backend %q", name)}
	case err != nil:
		return fmt.Errorf("backend %s is %s, not %v: %w", name, withReason(found.State, found.Reason), want, err)
	}
	return nil
}

// waitPollInterval is how often waitUntil reads the status without an event. Commits can become
// blocked or unblocked, which changes the condition, while no backend changes its state.
const waitPollInterval = 250 * time.Millisecond

// waitUntil waits until holds accepts the status or entered accepts a state change, which catches
// states that end before the status is read. It returns the last status that it has read.
func (m *Mirror) waitUntil(ctx context.Context, holds func(Status) bool, entered func(Event) bool) (Status, error) {
	watch, stop := context.WithCancel(ctx)
	defer stop()
	events := m.Watch(watch)
	poll := time.NewTicker(waitPollInterval)
	defer poll.Stop()
	for {
		s := m.Status()
		reached := holds(s)
		switch {
		case m.ctx.Err() != nil:
			return s, ErrClosed
		case reached:
			return s, nil
		case ctx.Err() != nil:
			return s, ctx.Err()
		}
		select {
		case e := <-events: // the channel is closed only in the cases above
			if e.Kind == EventState && entered(e) {
				// The event is sent before its transition has published the view. Status waits
				// for Mirror.mu, so that the caller's next read sees the change.
				return m.Status(), nil
			}
		case <-poll.C:
		}
	}
}

func withReason(state fmt.Stringer, reason string) string {
	if reason == "" {
		return state.String()
	}
	return fmt.Sprintf("%v (%s)", state, reason)
}
