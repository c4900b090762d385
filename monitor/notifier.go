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
	// firstPause is between two news of one subject. It doubles each time, up to
	// longestPause, and begins anew after twice that without any: a member that fails and
	// comes back all night is told of a few times. That the mirror as a whole has failed
	// must not wait so long.
	firstPause         = time.Minute
	longestPause       = 30 * time.Minute
	longestMirrorPause = 5 * time.Minute
	// lastSettle is how long something must be so when the mirror closes: where a whole machine
	// ends, members go a moment before.
	lastSettle = 2 * time.Second
	// attempts is how often the program is called for one thing if it fails, and again after vainPause: a
	// mail server may be down for longer.
	attempts  = 5
	vainPause = 24 * time.Hour
)

// untold is the value that was told last where that was in vain.
const untold = "untold"

// memory is what is known of a subject.
type memory struct {
	told     string    // the value that was told last
	differs  time.Time // since when it has another one; zero: it has not
	at       time.Time // of the last news
	pause    backoff.Backoff
	failures int       // of the program, since then
	vain     time.Time // when it was given up to tell told; zero: it was not
}

// teller tells one mirror's news, one after the other.
type teller struct {
	settle  time.Duration // how long something must be so before it is told
	read    func() (order []subject, states map[subject]state)
	program func() string // who is told now; empty: nobody
	call    func(ctx context.Context, program string, n News) error
	log     *slog.Logger
	poll    <-chan time.Time // triggers a read where changes are not signaled; may be nil

	telling string // program, as it was looked at last
	known   map[subject]*memory
}

// begin forgets what was told if there is another program: that is to know of all that is
// wrong already, but for a verification that ended before.
func (t *teller) begin() {
	program := t.program()
	if program == t.telling {
		return
	}
	t.telling, t.known = program, make(map[subject]*memory)
	verified := subject{what: aVerification}
	if _, states := t.read(); states[verified].value != "" {
		t.known[verified] = &memory{told: states[verified].value}
	}
}

// next returns the first news whose time has come, or else when to look again; zero: when
// something changes. If last is true nothing waits any more for its time.
func (t *teller) next(now time.Time, last bool) (s subject, found state, due bool, wake time.Time) {
	if t.telling == "" {
		return subject{}, state{}, false, time.Time{}
	}
	order, states := t.read() // of each member there is a disk
	for s := range t.known {
		if s.member != "" && !slices.Contains(order, subject{aDisk, s.member}) {
			delete(t.known, s) // it is no member any more
		}
	}
	order = append(order, t.addCleared(states)...)
	for _, s := range order {
		v, m := states[s], t.known[s]
		if m == nil {
			m = &memory{}
			t.known[s] = m
		}
		if !m.vain.IsZero() && now.Sub(m.vain) >= vainPause {
			m.told, m.vain = untold, time.Time{}
		}
		if v.value == m.told {
			m.differs, m.failures = time.Time{}, 0
			continue
		}
		if m.differs.IsZero() {
			m.differs = now
		}
		at := m.differs.Add(t.settle)
		if again := m.at.Add(m.pause.Current()); again.After(at) {
			at = again
		}
		if last && m.failures == 0 && now.Sub(m.differs) >= min(t.settle, lastSettle) || !at.After(now) {
			return s, v, true, time.Time{}
		}
		if wake.IsZero() || at.Before(wake) {
			wake = at
		}
	}
	return subject{}, state{}, false, wake
}

// addCleared adds to states the known warnings that are no longer active, and returns them.
func (t *teller) addCleared(states map[subject]state) (cleared []subject) {
	condition := states[subject{what: aMirror}].news.Condition
	for s := range t.known {
		kind, isWarning := strings.CutPrefix(s.what, aWarning)
		if _, active := states[s]; isWarning && !active {
			states[s] = state{news: News{Event: WarningCleared, Member: s.member, Condition: condition, Warning: kind}}
			cleared = append(cleared, s)
		}
	}
	slices.SortFunc(cleared, func(a, b subject) int { return cmp.Or(cmp.Compare(a.what, b.what), cmp.Compare(a.member, b.member)) })
	return cleared
}

// tell calls the program, and notes what it has told.
func (t *teller) tell(ctx context.Context, s subject, v state) {
	err := t.call(ctx, t.telling, v.news)
	m, now := t.known[s], time.Now()
	if now.Sub(m.at) > 2*longestPause {
		m.pause.Reset()
	}
	m.pause.Min, m.pause.Max = firstPause, longestPause
	if s.what == aMirror {
		m.pause.Max = longestMirrorPause
	}
	m.pause.Next()
	m.at = now
	if errors.Is(err, errHangs) { // it was not tried: the news is never given up for that
		m.failures = max(m.failures, 1) // and is not tried again and again when the mirror closes
		t.log.Warn("on-event program not started", "event", v.news.Event, "backend", v.news.Member, "err", err)
		return
	}
	if err != nil {
		m.failures++
		left := attempts - m.failures
		t.log.Warn("on-event program failed", "event", v.news.Event, "backend", v.news.Member, "err", err, "attempts_left", left)
		if left > 0 {
			return
		}
	}
	m.told, m.differs, m.failures, m.vain = v.value, time.Time{}, 0, time.Time{}
	if err != nil {
		m.vain = now
	}
}

// run tells until ctx ends, and then, until last ends, what is left to be told. changed says
// that there may be news.
func (t *teller) run(ctx, last context.Context, changed <-chan struct{}) {
	for {
		t.begin()
		s, v, due, wake := t.next(time.Now(), ctx.Err() != nil)
		if due && last.Err() == nil {
			t.tell(last, s, v)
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
	m := &Monitor{cfg: Config{Name: mirror, ProgramTimeout: defaultProgramTimeout}, calling: make(chan struct{}, 1)}
	watchHost(ctx, logger, read, m.run)
}

func watchHost(ctx context.Context, logger *slog.Logger, read func() HostState, call func(context.Context, string, News) error) {
	ticker := time.NewTicker(hostPoll)
	defer ticker.Stop()
	t := &teller{
		settle: defaultSettle, log: logger, call: call, poll: ticker.C,
		program: func() string { return read().Program },
		read: func() (order []subject, states map[subject]state) {
			host := read()
			states = map[subject]state{{what: aMirror}: {news: News{Condition: host.Condition}}}
			for _, w := range host.Warnings {
				s, v := raised(w, host.Condition)
				order, states[s] = append(order, s), v
			}
			return order, states
		},
	}
	t.run(ctx, ctx, nil)
}
