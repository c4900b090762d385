package monitor

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
)

// The notifier is level-triggered: it compares the current state with the last reported state,
// instead of queueing events. So nothing piles up behind a slow program, a transient state causes
// no alert, and the final state is always reported.

const (
	// The backoff between two alerts for one subject doubles from minBackoff to maxBackoff, and is
	// reset after twice maxBackoff without an alert. A backend that flaps all night therefore
	// causes only a few alerts. A failure of the whole mirror has a lower limit.
	minBackoff       = time.Minute
	maxBackoff       = 30 * time.Minute
	maxMirrorBackoff = 5 * time.Minute
	// closeSettle is how long a state must have persisted to be reported at Close. When a machine
	// shuts down, backends fail just before the mirror is closed.
	closeSettle = 2 * time.Second
	// maxAttempts limits the runs of a failing program for one alert. The alert is then retried
	// after retryAfterGivingUp, because a mail server may be down for longer.
	maxAttempts        = 5
	retryAfterGivingUp = 24 * time.Hour
)

// undelivered differs from every state. As delivery.reported, it forces another alert.
const undelivered = "untold"

// delivery is the notifier's state for one subject.
type delivery struct {
	reported  string    // the last reported value
	changed   time.Time // since when the value has differed from reported; zero if it does not
	lastAlert time.Time
	backoff   backoff.Backoff
	failures  int       // failed runs of the program for the pending alert
	gaveUp    time.Time // when delivery of reported was given up; zero if it succeeded
}

// notifier delivers the alerts of one mirror, one at a time.
type notifier struct {
	settle  time.Duration // how long a state must persist before it is reported
	read    func() (order []subject, states map[subject]state)
	program func() string // returns the configured program, or "" for none
	call    func(ctx context.Context, program string, n News) error
	log     *slog.Logger
	poll    <-chan time.Time // triggers a read where changes are not signaled; may be nil

	current    string // the last result of program
	deliveries map[subject]*delivery
}

// checkProgram resets the delivery state if the program has changed, so that the new program learns
// of all current problems. A verification that has already ended is not reported to it.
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

// next returns the first alert that is due. If there is none, wake is the time at which one becomes
// due, or zero. While closing, alerts do not wait for their backoff.
func (t *notifier) next(now time.Time, closing bool) (s subject, found state, due bool, wake time.Time) {
	if t.current == "" {
		return subject{}, state{}, false, time.Time{}
	}
	order, states := t.read() // every backend has a disk subject
	maps.DeleteFunc(t.deliveries, func(s subject, _ *delivery) bool {
		return s.backend != "" && !slices.Contains(order, subject{subjectDisk, s.backend}) // the backend was removed
	})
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

// notify runs the program for one alert, and records the outcome.
func (t *notifier) notify(ctx context.Context, s subject, v state) {
	alert := v.alert
	if alert.Event == WarningRaised { // its reason ends with the hint
		alert.Reason = cmdline.TargetOf(t.log).Complete(alert.Reason)
	}
	err := t.call(ctx, t.current, alert)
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
	if errors.Is(err, errProgramBlocked) { // the program did not run, so this does not count toward maxAttempts
		m.failures = max(m.failures, 1) // prevents a busy loop while closing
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
	m.reported = v.value
	m.changed = time.Time{}
	m.failures = 0
	m.gaveUp = time.Time{}
	if err != nil {
		m.gaveUp = now
	}
}

// run delivers alerts until ctx is done, and then the pending ones until programCtx is done.
// changed signals that an alert may be due.
func (t *notifier) run(ctx, programCtx context.Context, changed <-chan struct{}) {
	for {
		t.checkProgram()
		s, v, due, wake := t.next(time.Now(), ctx.Err() != nil)
		if due && programCtx.Err() == nil {
			t.notify(programCtx, s, v)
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
	// Failure is why the mirror is closed and has no [Monitor], or "". It causes MirrorFailed, and its end
	// MirrorWorks, as soon as the Condition is not failed.
	Failure string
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
	var t *notifier
	t = &notifier{
		settle: defaultSettle, log: logger, call: call, poll: ticker.C,
		program: func() string { return read().Program },
		read: func() (order []subject, states map[subject]state) {
			host := read()
			last := t.deliveries[subject{kind: subjectMirror}]
			staysFailed := last != nil && last.reported == MirrorFailed && host.Condition == raidstorage.Failed.String()
			whole := state{alert: News{Event: MirrorWorks, Condition: host.Condition, Reason: host.Failure}}
			if host.Failure != "" || staysFailed {
				whole.value, whole.alert.Event = MirrorFailed, MirrorFailed
			}
			order, states = []subject{{kind: subjectMirror}}, map[subject]state{{kind: subjectMirror}: whole}
			for _, w := range host.Warnings {
				s, v := warningState(w, host.Condition)
				order, states[s] = append(order, s), v
			}
			return order, states
		},
	}
	t.run(ctx, ctx, nil)
}
