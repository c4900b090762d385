package raidstorage

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"
)

// EventKind says what an Event tells of.
type EventKind string

const (
	// EventState is a backend's change of state.
	EventState EventKind = "state"
	// EventMembership is a change of the membership record.
	EventMembership EventKind = "membership"
	// EventRecovery is the progress of a recovery.
	EventRecovery EventKind = "recovery"
	// EventPack is the progress of a pack.
	EventPack EventKind = "pack"
	// EventChange is a change of the configuration, by Change; Reason is the difference.
	EventChange EventKind = "change"
	// EventCatchUp tells that commits begin to wait for a recovery, or cease to.
	EventCatchUp EventKind = "catch_up"
	// EventScrub is the end of a verification in the background.
	EventScrub EventKind = "scrub"
	// EventRepair tells that a verification put right what a backend held; Reason is what.
	EventRepair EventKind = "repair"
	// EventRoom tells that a backend has little room left on its disk, or enough again;
	// Reason says how much.
	EventRoom EventKind = "room"
	// EventWarning reports that a [Warning] was raised or cleared.
	EventWarning EventKind = "warning"
)

// Event is something that happened to a mirror. Events are the only source of the
// log, of Watch and of the histories in Status.
type Event struct {
	Kind      EventKind         `json:"kind"`
	Time      time.Time         `json:"time"`
	Condition Condition         `json:"condition"` // of the mirror afterwards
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
	LowRoom   bool              `json:"low_room,omitempty"` // of an EventRoom: there is little left
	Warning   *Warning          `json:"warning,omitempty"`
	Cleared   bool              `json:"cleared,omitempty"` // Warning is no longer active
	// Missed counts the events before this one that a slow watcher did not get.
	Missed int `json:"missed,omitempty"`
}

// String tells the event in one line.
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
	return fmt.Sprintf("backend %s: %v -> %v (%s)", e.Backend, e.From, e.To, e.Reason)
}

// log writes the event. A backend that leaves is a warning, the rest information;
// progress is for watchers only.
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
		level := slog.LevelInfo
		if e.From == StateInSync {
			level = slog.LevelWarn
		}
		l.Log(context.Background(), level, "backend changed state", "backend", e.Backend,
			"from", e.From.String(), "state", e.To.String(), "reason", e.Reason, "mirror", e.Condition.String())
	}
}

// watcherBuffer is how many events a watcher may be behind before it misses some.
const watcherBuffer = 256

// watchers hands events to those who called Watch. Sending never waits.
type watchers struct {
	mu   sync.Mutex // guards the fields below
	all  map[chan Event]int
	done bool
}

func (w *watchers) add(ctx context.Context) <-chan Event {
	ch := make(chan Event, watcherBuffer)
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.done || ctx.Err() != nil {
		close(ch)
		return ch
	}
	if w.all == nil {
		w.all = make(map[chan Event]int)
	}
	w.all[ch] = 0
	context.AfterFunc(ctx, func() { w.remove(ch) })
	return ch
}

func (w *watchers) remove(ch chan Event) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if _, ok := w.all[ch]; ok {
		delete(w.all, ch)
		close(ch)
	}
}

func (w *watchers) send(e Event) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for ch, missed := range w.all {
		e.Missed = missed
		select {
		case ch <- e:
			w.all[ch] = 0
		default:
			w.all[ch]++
		}
	}
}

func (w *watchers) close() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.done = true
	for ch := range w.all {
		close(ch)
	}
	w.all = nil
}

// Watch returns a channel of all events from now on. It is closed when ctx ends or
// the mirror closes. A watcher that is more than a few hundred events behind
// misses some, and is told how many.
func (m *Mirror) Watch(ctx context.Context) <-chan Event { return m.events.watchers.add(ctx) }

// eventQueue gives events to the watchers, and logs them, in order. A log may hang with its disk, which
// may be what the watchers are to be told of: they do not wait for it.
type eventQueue struct {
	m        *Mirror
	watchers watchers
	mu       sync.Mutex // guards the fields below; taken after Mirror.mu
	waiting  []Event    // for the log
	busy     bool
}

func (q *eventQueue) init(m *Mirror) { q.m = m }

func (q *eventQueue) deliver() {
	for {
		q.mu.Lock()
		batch := q.waiting
		q.waiting = nil
		if len(batch) == 0 {
			q.busy = false
			q.mu.Unlock()
			return
		}
		q.mu.Unlock()
		for _, e := range batch {
			e.log(q.m.cfg.Logger)
		}
	}
}

// tell tells the watchers, and queues an event for the log; it may be called with m.mu held. It is
// logged by a goroutine so that loggers cannot deadlock with the caller's locks.
func (m *Mirror) tell(e Event) {
	q := &m.events
	q.mu.Lock()
	defer q.mu.Unlock()
	q.watchers.send(e)
	if e.Kind == EventRecovery || e.Kind == EventPack {
		return // progress is for watchers only
	}
	q.waiting = append(q.waiting, e)
	if !q.busy {
		q.busy = m.run(q.deliver)
	}
}

// Events and invalidations are handed on in the order in which they happened, by
// whoever comes first: no goroutine is needed, and none waits for another.

// subscriber is one Subscribe.
type subscriber struct {
	mu     sync.Mutex // held while notify runs, so that cancel can promise its end
	notify func(Invalidation)
}

// Subscribe implements Notifier: notify is called for the transactions that become
// visible and were not finished, with success, by a Txn of this mirror: those
// whose outcome was unknown, and those of other clients of the backends.
func (m *Mirror) Subscribe(notify func(Invalidation)) (cancel func()) {
	s := &subscriber{notify: notify}
	m.mu.Lock()
	m.subscribers[s] = true
	m.mu.Unlock()
	return func() {
		m.mu.Lock()
		delete(m.subscribers, s)
		m.mu.Unlock()
		s.mu.Lock()
		s.notify = nil
		s.mu.Unlock()
	}
}

// notify tells the subscribers. The commit slot is held, which keeps tid order.
func (m *Mirror) notify(inv Invalidation) {
	m.mu.Lock()
	all := make([]*subscriber, 0, len(m.subscribers))
	for s := range m.subscribers {
		all = append(all, s)
	}
	m.mu.Unlock()
	for _, s := range all {
		s.mu.Lock()
		if s.notify != nil {
			s.notify(inv)
		}
		s.mu.Unlock()
	}
}
