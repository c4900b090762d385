package monitor

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/backoff"
)

// The teller goes by what is, and not by each event: it compares how everything is with what
// it has told last. So nothing piles up behind a program that is slow, what came and went is
// no news, and the last state is always told in the end.

const (
	// minBackoff is between two news of one subject. It doubles each time, up to
	// maxBackoff, and begins anew after twice that without any: a member that fails and
	// comes back all night is told of a few times. That the mirror as a whole has failed
	// must not wait so long.
	minBackoff       = time.Minute
	maxBackoff       = 30 * time.Minute
	maxMirrorBackoff = 5 * time.Minute
	// closeSettle is how long something must be so when the mirror closes: where a whole machine
	// ends, members go a moment before.
	closeSettle = 2 * time.Second
	// maxAttempts is how often the program is called for one thing if it fails, and again after retryAfterGivingUp: a
	// mail server may be down for longer.
	maxAttempts        = 5
	retryAfterGivingUp = 24 * time.Hour
)

// undelivered is the value that was told last where that was in vain.
const undelivered = "untold"

// delivery is what is known of a subject.
type delivery struct {
	reported  string    // the value that was told last
	changed   time.Time // since when it has another one; zero: it has not
	lastAlert time.Time // of the last news
	backoff   backoff.Backoff
	failures  int       // of the program, since then
	gaveUp    time.Time // when it was given up to tell told; zero: it was not
}

// notifier tells one mirror's news, one after the other.
type notifier struct {
	settle  time.Duration // how long something must be so before it is told
	read    func() (order []subject, states map[subject]state)
	program func() string // who is told now; empty: nobody
	call    func(ctx context.Context, program string, n News) error
	log     *slog.Logger
	poll    <-chan time.Time // triggers a read where changes are not signaled; may be nil

	current    string // program, as it was looked at last
	deliveries map[subject]*delivery
}

// checkProgram forgets what was told if there is another program: that is to know of all that is
// wrong already, but for a verification that ended before.
func (t *notifier) checkProgram() {
	program := t.program()
	if program == t.current {
		return
	}
	t.current, t.deliveries = program, make(map[subject]*delivery)
	verified := subject{kind: subjectVerification}
	if _, states := t.read(); states[verified].value != "" {
		t.deliveries[verified] = &delivery{reported: states[verified].value}
	}
}

// next returns the first news whose time has come, or else when to look again; zero: when
// something changes. If last is true nothing waits any more for its time.
func (t *notifier) next(now time.Time, closing bool) (s subject, found state, due bool, wake time.Time) {
	if t.current == "" {
		return subject{}, state{}, false, time.Time{}
	}
	order, states := t.read() // of each member there is a disk
	for s := range t.deliveries {
		if s.backend != "" && !slices.Contains(order, subject{subjectDisk, s.backend}) {
			delete(t.deliveries, s) // it is no member any more
		}
	}
	order = append(order, t.addCleared(states)...)
	for _, s := range order {
		v, m := states[s], t.deliveries[s]
		if m == nil {
			m = &delivery{}
			t.deliveries[s] = m
		}
		if !m.gaveUp.IsZero() && now.Sub(m.gaveUp) >= retryAfterGivingUp {
			m.reported, m.gaveUp = undelivered, time.Time{}
		}
		if v.value == m.reported {
			m.changed, m.failures = time.Time{}, 0
			continue
		}
		if m.changed.IsZero() {
			m.changed = now
		}
		at := m.changed.Add(t.settle)
		if again := m.lastAlert.Add(m.backoff.Current()); again.After(at) {
			at = again
		}
		if closing && m.failures == 0 && now.Sub(m.changed) >= min(t.settle, closeSettle) || !at.After(now) {
			return s, v, true, time.Time{}
		}
		if wake.IsZero() || at.Before(wake) {
			wake = at
		}
	}
	return subject{}, state{}, false, wake
}

// addCleared adds to states the known warnings that are no longer active, and returns them.
func (t *notifier) addCleared(states map[subject]state) (cleared []subject) {
	condition := states[subject{kind: subjectMirror}].alert.Condition
	for s := range t.deliveries {
		kind, isWarning := strings.CutPrefix(s.kind, subjectWarning)
		if _, active := states[s]; isWarning && !active {
			states[s] = state{alert: News{Event: WarningCleared, Member: s.backend, Condition: condition, Warning: kind}}
			cleared = append(cleared, s)
		}
	}
	slices.SortFunc(cleared, func(a, b subject) int { return cmp.Or(cmp.Compare(a.kind, b.kind), cmp.Compare(a.backend, b.backend)) })
	return cleared
}

// notify calls the program, and notes what it has told.
func (t *notifier) notify(ctx context.Context, s subject, v state) {
	err := t.call(ctx, t.current, v.alert)
	m, now := t.deliveries[s], time.Now()
	if now.Sub(m.lastAlert) > 2*maxBackoff {
		m.backoff.Reset()
	}
	m.backoff.Min, m.backoff.Max = minBackoff, maxBackoff
	if s.kind == subjectMirror {
		m.backoff.Max = maxMirrorBackoff
	}
	m.backoff.Next()
	m.lastAlert = now
	if errors.Is(err, errProgramBlocked) { // it was not tried: the news is never given up for that
		m.failures = max(m.failures, 1) // and is not tried again and again when the mirror closes
		t.log.Warn("on-event program not started", "event", v.alert.Event, "backend", v.alert.Member, "err", err)
		return
	}
	if err != nil {
		m.failures++
		left := maxAttempts - m.failures
		t.log.Warn("on-event program failed", "event", v.alert.Event, "backend", v.alert.Member, "err", err, "attempts_left", left)
		if left > 0 {
			return
		}
	}
	m.reported, m.changed, m.failures, m.gaveUp = v.value, time.Time{}, 0, time.Time{}
	if err != nil {
		m.gaveUp = now
	}
}

// run tells until ctx ends, and then, until last ends, what is left to be told. changed says
// that there may be news.
func (t *notifier) run(ctx, closing context.Context, changed <-chan struct{}) {
	for {
		t.checkProgram()
		s, v, due, wake := t.next(time.Now(), ctx.Err() != nil)
		if due && closing.Err() == nil {
			t.notify(closing, s, v)
			continue
		}
		if ctx.Err() != nil {
			return
		}
		var timer <-chan time.Time
		if !wake.IsZero() {
			timer = time.After(time.Until(wake))
		}
		select {
		case <-changed:
		case <-t.poll:
		case <-timer:
		case <-ctx.Done():
		}
	}
}

// HostState is what [WatchHost] reports on.
type HostState struct {
	// Program is called as described for [Config.Program]; empty for none.
	Program string
	// Condition is the mirror's condition, or "unknown" if this host does not serve it.
	Condition string
	// Warnings are the host's active warnings. Their Backend is empty.
	Warnings []raidstorage.Warning
}

// hostPoll is how often WatchHost reads the host's state.
const hostPoll = time.Second

// WatchHost calls the event program of the named mirror when a warning of a cluster host is
// raised or cleared, with the default delays and retries of a [Monitor]. Unlike a Monitor it
// needs no open mirror, so it also works on a standby. It returns when ctx is done.
func WatchHost(ctx context.Context, mirror string, logger *slog.Logger, read func() HostState) {
	m := &Monitor{cfg: Config{Name: mirror, ProgramTimeout: defaultProgramTimeout}, programSlot: make(chan struct{}, 1)}
	watchHost(ctx, logger, read, m.runProgram)
}

func watchHost(ctx context.Context, logger *slog.Logger, read func() HostState, call func(context.Context, string, News) error) {
	ticker := time.NewTicker(hostPoll)
	defer ticker.Stop()
	t := &notifier{
		settle: defaultSettle, log: logger, call: call, poll: ticker.C,
		program: func() string { return read().Program },
		read: func() (order []subject, states map[subject]state) {
			host := read()
			states = map[subject]state{{kind: subjectMirror}: {alert: News{Condition: host.Condition}}}
			for _, w := range host.Warnings {
				s, v := warningState(w, host.Condition)
				order, states[s] = append(order, s), v
			}
			return order, states
		},
	}
	t.run(ctx, ctx, nil)
}
