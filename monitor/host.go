package monitor

import (
	"context"
	"log/slog"
	"time"

	"github.com/zeoraid/raidstorage"
)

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
